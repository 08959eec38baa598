"""Finds the call on `tx` that replaces a refused one. Only the text of the error depends on it."""

import sys
from traceback import walk_stack
from typing import Final, Protocol

from kvstore.client.routes.routing import Route
from kvstore.client.values import codecs

_SPACES: Final = ("Space", "Client", "KeyspaceView", "ScanCursor")
"""The endings of classes whose methods are calls on a space. A blocking `update` or `scan` enters by the last two."""
_SUBSTITUTES: Final = {
    "exists": "read(…).exists",
    "read_many": "get_many(…)",
    "begin_scan": "scan(…)",
    "first_chunk": "scan(…)",
    "chunk": "scan(…)",
    "route_for_update": "update(…)",
    "read_for_update": "update(…)",
    "write": "put(…)",
    "resolve": "put(…)",
    "erase": "delete(…)",
    "put_many": "put(…) in a loop",
    "batch": "put(…) in a loop",
    "delete_range": "delete(…) in a loop",
}
"""By method or handle, the replacements for what a transaction lacks."""


class Keys(Protocol):
    """The keys on which a call is made, or on which a transaction has begun."""

    keyspace: str
    prefix: bytes

    @property
    def codec(self) -> object: ...

    @property
    def runtime(self) -> object:
        """Tells one client from another."""

    def known_route(self) -> Route | None: ...


def call_with_tx(used: Keys, of_tx: Keys, tx_class: type | None) -> str:
    """Return the application's present call as a call on `tx`; empty if a transaction has no such method."""
    owner, method = _public_method()
    if method in ("transaction", "run_transaction"):
        return "function(tx, …) instead of beginning another transaction"

    # A handle such as `Counter` comes from the method of the same name.
    handle = "" if owner.endswith(_SPACES) else owner.lower()
    call = _SUBSTITUTES.get(handle or method, f"{handle}(…).{method}(…)" if handle else f"{method}(…)")
    if method.endswith("_index") or not hasattr(tx_class, call.partition("(")[0]):
        return ""

    route = used.known_route()
    if used.keyspace != of_tx.keyspace and route and route.is_causal and not route.info.has_intents:
        return ""  # that keyspace cannot take part

    if used.keyspace == of_tx.keyspace and used.prefix.startswith(of_tx.prefix):
        space, rest, codec = "tx", used.prefix.removeprefix(of_tx.prefix), of_tx.codec
    else:
        space, rest, codec = f"tx.keyspace({used.keyspace!r})", used.prefix, codecs.raw
    prefix = repr(rest.decode() if rest.isascii() else rest)

    if handle == "documents":
        return f"{space}.documents({prefix}, …).{method}(…)"
    if used.codec is not codec:
        return f"{space}.space({prefix}, codec=…).{call}"
    return f"{space}.space({prefix}).{call}" if rest else f"{space}.{call}"


def _public_method() -> tuple[str, str]:
    """Return the class, without "Async", and the name of the method through which the present call has entered."""
    owner = method = ""
    for frame, _ in walk_stack(sys._getframe()):  # noqa: SLF001
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("kvstore."):
            break
        name, _, function = frame.f_code.co_qualname.partition(".")
        is_public = function.isidentifier() and not function.startswith("_")
        if is_public and (name.startswith("Async") or name.endswith((*_SPACES, "Documents"))):
            owner, method = name.removeprefix("Async"), function
    return owner, method
