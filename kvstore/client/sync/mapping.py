"""SpaceMapping: keys and values as a dict-like object, for code that takes a mapping."""

from collections.abc import ItemsView, Iterator, MutableMapping, ValuesView
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kvstore.client.arguments.keys import Key, encode_key, replacing
from kvstore.client.values.records import Record
from kvstore.core.errors import InvalidRequest, NotFound, PreconditionFailed

if TYPE_CHECKING:
    from kvstore.client.sync.space import Space


class _Absent:
    """Stands for the value of a key that does not exist, where None may be one."""


_ABSENT = _Absent()
CLEAR_KEYS = 1_000


class SpaceMapping[V](MutableMapping[Key, V]):
    """A space as a MutableMapping. Made by `mapping()`.

    Each access is a request to the cluster; each is atomic by itself, sequences of them are not. Iterating scans, in
    order of keys, and gives keys as bytes. In a leaderless keyspace setting a key reads it first and replaces what is
    found, so consecutive assignments create no siblings. `setdefault` and `pop` are not atomic there.
    """

    def __init__(self, space: "Space[V]") -> None:
        self._space = space

    def __getitem__(self, key: Key) -> V:
        value = self._space.get(key, _ABSENT)
        if isinstance(value, _Absent):
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))
        return value

    def __setitem__(self, key: Key, value: V) -> None:
        self._space.put(key, value, replace=True)

    def __delitem__(self, key: Key) -> None:
        if not self._space.delete(key):
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))

    def __contains__(self, key: Any) -> bool:
        try:
            self._space._inner._view.stored_key(key)
        except InvalidRequest:  # anything may be asked for, and what is no key is not in it
            return False
        return self._space.exists(key)

    def __iter__(self) -> Iterator[bytes]:
        return self._space.scan(keys_only=True)

    def __len__(self) -> int:
        """Counts by scanning: slow for many keys."""
        return sum(1 for _ in self)

    def items(self) -> ItemsView[Key, V]:
        """The keys and values, which each iteration reads with one scan."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """The values, which each iteration reads with one scan."""
        return _Values(self)

    def _read(self, key: Key) -> tuple[Record[V], V | _Absent]:
        """Return the record of a key, and the value that `get` would return."""
        view = self._space._inner._view
        stored = view.stored_key(key)

        async def read() -> tuple[Record[V], V | _Absent]:
            route, row, _ = await view.read_before_write(stored, view.deadline(None), view.options)
            values = view.resolved_values(route, stored, row, view.options)
            return view.record(route, stored, row), values[0] if values else _ABSENT

        return self._space._thread.run_direct(read())

    def setdefault(self, key: Key, default: V) -> V:
        """The value of the key, which becomes `default` if there is none: atomically, where conditions exist."""
        view = self._space._inner._view
        has_transactions = self._space.info().has_intents and view.options.session is None
        with view.time_limit():
            while True:
                record, value = self._read(key)
                if not isinstance(value, _Absent):
                    return value

                condition: dict[str, Any] = {"if_version": record} if has_transactions else replacing(record)
                with suppress(PreconditionFailed):
                    self._space.put(key, default, **condition)
                    return default

    def pop(self, key: Key, default: Any = _ABSENT) -> Any:
        """Delete a key and return its value, or `default`. It deletes no other value than the one it returns."""
        with self._space._inner._view.time_limit():
            while True:
                record, value = self._read(key)
                if value is _ABSENT:
                    break
                with suppress(PreconditionFailed):
                    self._space.delete(key, **replacing(record))
                    return value

        if default is _ABSENT:
            raise NotFound(f"there is no key {key!r}", key=encode_key(key))
        return default

    def popitem(self) -> tuple[Key, V]:
        """Delete the first key, and return it with its value."""
        for key in self._keys_to_delete():
            with suppress(NotFound):  # it has expired, or another client was faster
                return key, self.pop(key)
        raise NotFound("there are no keys")

    def clear(self) -> None:
        """Delete every key, a thousand at a time."""
        keys: list[bytes] = []
        for key in self._keys_to_delete():
            keys.append(key)
            if len(keys) == CLEAR_KEYS:
                self._delete_all(keys)
                keys = []
        self._delete_all(keys)

    def _keys_to_delete(self) -> Iterator[bytes]:
        """Scan as strictly as a plain call, also in a session."""
        options = self._space._inner._view.options.before_write(self._space.info())
        return self._space.scan(keys_only=True, consistency=options.consistency, read=options.read)

    def _delete_all(self, keys: list[bytes]) -> None:
        with self._space.batch() as batch:
            for key in keys:
                batch.delete(key)

    def __repr__(self) -> str:
        return f"<SpaceMapping of {self._space!r}>"


class _Items[V](ItemsView[Key, V]):
    """The base class gets each key by itself, and fails if one has expired or was deleted since the scan."""

    _mapping: SpaceMapping[V]

    def __iter__(self) -> Iterator[tuple[Key, V]]:
        return self._mapping._space.scan()


class _Values[V](ValuesView[V]):
    _mapping: SpaceMapping[V]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping.items())

    def __contains__(self, value: object) -> bool:
        return any(each == value for each in self)
