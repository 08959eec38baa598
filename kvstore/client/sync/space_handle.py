"""SpaceHandle: the methods that only a synchronous space has. The others are generated."""

from collections.abc import Sequence
from typing import Any, cast

from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.arguments.keys import Key
from kvstore.client.arguments.times import AsOf, Ttl
from kvstore.client.basics.extras import require
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.sync.mapping import SpaceMapping
from kvstore.client.values.records import Record
lazy from kvstore.client.arrow.source import ArrowSource, open_source
lazy from kvstore.client.arrow.writing import write_table
lazy from kvstore.client.sync.space import Space


class SpaceHandle[V](Handle):
    """The operators of a dict, and the whole space as a mapping or a table.

    A space itself is no mapping: `update` has another meaning there, and `bool(db)` or `len(db)` would scan all keys.
    """

    __iter__ = None
    """Without this, `for key in db` would try `db[0]`, `db[1]` …"""

    @property
    def _view(self) -> KeyspaceView[V]:
        """The view of the asynchronous space, for `view_of`."""
        return view_of(self._inner)

    def __getitem__(self, key: Key) -> V:
        """`db["a"]` is like `get`, but raises NotFound, which is a KeyError, if the key does not exist."""
        return self.mapping()[key]

    def __setitem__(self, key: Key, value: V) -> None:
        """`db["a"] = b"1"` is `put` with `replace=True`."""
        self.mapping()[key] = value

    def __delitem__(self, key: Key) -> None:
        """`del db["a"]` is like `delete`, but raises NotFound if the key does not exist."""
        del self.mapping()[key]

    def __contains__(self, key: object) -> bool:
        """`"a" in db` is like `exists`."""
        return key in self.mapping()

    def _read_known(self, keys: list[bytes]) -> dict[bytes, Record[V]]:
        """Run `KeyspaceView.read_known`, for `kvstore import`."""
        return self._thread.run(self._view.read_known(keys))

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
        require("pyarrow")
        return open_source(cast("Space[V]", self).with_options(as_of=as_of), prefix, columns, key_column, snapshot)

    def write_arrow(
        self, table: Any, *, key_column: str = "key", ttl: Ttl | None = None, keep_ttl: bool | None = None
    ) -> int:
        """Write each row of a table of pyarrow, DuckDB, Polars, pandas or Dask as one key. Returns the number of rows.

        The columns are those that `to_arrow` returns. Rows replace existing values, also siblings, so after an error,
        which may leave a part written, the call can be repeated. Dask writes each of its partitions in one task.

        A table has no expiries. So if a key expires, the call needs `ttl` or `keep_ttl`, as `update` does.
        Beside a default ttl, that includes a repeated call.

        Named tuples, `array_like` structs, bytes inside JSON text and missing fields of nested records cannot be
        written back. A `datetime` field rounds nanoseconds. The codec `json` stores times as text and refuses decimals,
        so cast DuckDB's `sum` of integers to `BIGINT`. Without a type, a column of JSON text is decoded only if the
        engine kept its metadata.
        """
        require("pyarrow")
        return write_table(cast("Space[V]", self), table, key_column, ttl, keep_ttl)
