"""SpaceMapping: keys and values as a dict-like object, for code that takes a mapping."""

from collections.abc import Iterator, MutableMapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from kvstore.client.arrow import require
from kvstore.client.keys import Key, encode_key
from kvstore.client.options import AsOf, Ttl
from kvstore.client.records import Record
from kvstore.client.sync.loop_thread import Handle
from kvstore.core.errors import InvalidRequest, NotFound, PreconditionFailed

if TYPE_CHECKING:
    from kvstore.client.arrow.source import ArrowSource
    from kvstore.client.sync.space import Space

V = TypeVar("V")


class _Absent:
    """Stands for the value of a key that does not exist, where None may be one."""


_ABSENT = _Absent()
CLEAR_KEYS = 1_000


class SpaceMapping(MutableMapping[Key, V]):
    """A space as a MutableMapping. Made by `mapping()`.

    Each access is a request to the cluster; each is atomic by itself, sequences of them are not. Iterating scans, in
    order of keys, and gives keys as bytes. In a leaderless keyspace setting a key reads it first and replaces what is
    found, so that one after the other makes no siblings; and `setdefault` is not atomic.
    """

    def __init__(self, space: "Space[V]") -> None:
        self._space = space

    def __getitem__(self, key: Key) -> V:
        value = self._space.get(key, _ABSENT)
        if isinstance(value, _Absent):
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))
        return value

    def __setitem__(self, key: Key, value: V) -> None:
        if self._space.info().is_leaderless:
            self._space.put(key, value, context=self._space.read(key))
        else:
            self._space.put(key, value)

    def __delitem__(self, key: Key) -> None:
        if not self._space.delete(key):
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))

    def __contains__(self, key: object) -> bool:
        try:
            return self._space.exists(key)  # type: ignore[arg-type]  # anything may be asked for; what is no key is not in it
        except InvalidRequest:
            return False

    def __iter__(self) -> Iterator[bytes]:
        return self._space.scan(keys_only=True)

    def __len__(self) -> int:
        """Counts by scanning: slow for many keys."""
        return sum(1 for _ in self)

    def setdefault(self, key: Key, default: V) -> V:
        """The value of the key, which becomes `default` if there is none: atomically, where there is a leader."""
        if self._space.info().is_leaderless:
            return super().setdefault(key, default)
        try:
            self._space.put(key, default, if_absent=True)
        except PreconditionFailed as error:
            current: Record[V] = error.current
            return self[key] if current.value is None else current.value
        return default

    def clear(self) -> None:
        """Delete every key, a thousand at a time."""
        keys: list[bytes] = []
        for key in self:
            keys.append(key)
            if len(keys) == CLEAR_KEYS:
                self._delete_all(keys)
                keys = []
        self._delete_all(keys)

    def _delete_all(self, keys: list[bytes]) -> None:
        with self._space.batch() as batch:
            for key in keys:
                batch.delete(key)

    def __repr__(self) -> str:
        return f"<SpaceMapping of {self._space!r}>"


class SpaceHandle(Handle, Generic[V]):
    """What only a synchronous space has: the operators of a dict, and the whole space as a mapping or a table.

    A space itself is no mapping: `update` has another meaning there, and `bool(db)` or `len(db)` would scan all keys.
    """

    __iter__ = None
    """Without this, `for key in db` would try `db[0]`, `db[1]` …"""

    def __getitem__(self, key: Key) -> V:
        """`db["a"]` is like `get`, but raises NotFound, which is a KeyError, if the key does not exist."""
        return self.mapping()[key]

    def __setitem__(self, key: Key, value: V) -> None:
        """`db["a"] = b"1"` is like `put`. In a leaderless keyspace it replaces what it finds."""
        self.mapping()[key] = value

    def __delitem__(self, key: Key) -> None:
        """`del db["a"]` is like `delete`, but raises NotFound if the key does not exist."""
        del self.mapping()[key]

    def __contains__(self, key: object) -> bool:
        """`"a" in db` is like `exists`."""
        return key in self.mapping()

    def mapping(self) -> SpaceMapping[V]:
        """The same keys as a dict-like object, for code that takes a mapping: `for key in m`, `m.pop("a")`.

        Missing keys raise NotFound, which is a KeyError. `len(m)` counts by scanning. Keys come back as bytes.
        """
        return SpaceMapping(cast("Space[V]", self))

    def to_arrow(
        self,
        prefix: str | bytes = "",
        *,
        columns: Sequence[str] | None = None,
        key_column: str = "key",
        as_of: AsOf | None = None,
        snapshot: bool | None = None,
    ) -> "ArrowSource":
        """Return the keys with a prefix as a table that pyarrow, DuckDB, Polars and Dask read in batches.

            users = db.space("user:", codec=codecs.typed_json(User)).to_arrow(columns=["name", "age"])
            duckdb.sql("SELECT avg(age) FROM users")

        The columns are `key_column`, and the fields of the values or else `value`. A codec without a type reads all
        values once to find them. In leader mode the table is a snapshot, of the present or `as_of`. In the other modes,
        and with `snapshot=False`, it is read like `scan`. `snapshot=True` raises WrongMode in the other modes.
        """
        require("pyarrow", "arrow")
        from kvstore.client.arrow.source import open_source

        return open_source(cast("Space[V]", self).with_options(as_of=as_of), prefix, columns, key_column, snapshot)

    def write_arrow(self, table: Any, *, key_column: str = "key", ttl: Ttl | None = None) -> int:
        """Write each row of a table of pyarrow, DuckDB, Polars, pandas or Dask as one key. Returns the number of rows.

        The columns are those that `to_arrow` returns. Rows replace existing values, also siblings, so after an error,
        which may leave a part written, the call can be repeated. Dask writes each of its partitions in one task.
        """
        require("pyarrow", "arrow")
        from kvstore.client.arrow.writing import write_table

        return write_table(cast("Space[V]", self), table, key_column, ttl)
