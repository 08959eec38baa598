"""TransactionItems: the operators that only a synchronous transaction has. Its methods are in `transaction.py`."""

from typing import TYPE_CHECKING, Any, cast

from kvstore.client.arguments.keys import Key, encode_key
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.transactions.joining import Joinable
from kvstore.core.errors import NotFound

if TYPE_CHECKING:
    from kvstore.client.sync.transaction import TransactionSpace

_ABSENT: Any = object()


class TransactionItems[V](Handle, Joinable):
    """The operators of a dict, as a space has them: `tx["a"] -= 1`."""

    __iter__ = None
    """Without this, `for key in tx` would try `tx[0]`, `tx[1]` …"""

    def __getitem__(self, key: Key) -> V:
        """`tx["a"]` is like `get`, but raises NotFound, which is a KeyError, if the key does not exist."""
        value: V = self._as_space().get(key, _ABSENT)
        if value is _ABSENT:
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))
        return value

    def __setitem__(self, key: Key, value: V) -> None:
        """`tx["a"] = b"1"` is `put`."""
        self._as_space().put(key, value)

    def __delitem__(self, key: Key) -> None:
        """`del tx["a"]` is like `delete`, but reads the key, and raises NotFound if it does not exist."""
        if key not in self:
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))
        self._as_space().delete(key)

    def __contains__(self, key: Key) -> bool:
        """`"a" in tx` reads the key."""
        return self._as_space().read(key).exists

    def _as_space(self) -> "TransactionSpace[V]":
        return cast("TransactionSpace[V]", self)
