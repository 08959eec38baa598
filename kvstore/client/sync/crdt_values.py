"""Generated from kvstore/client/aio/crdt_values.py by tools/regenerate.py: do not edit."""

from typing import Any

from kvstore.client.aio.crdt_values import (
    AsyncCounter,
    AsyncCrdtHandle,
    AsyncField,
    AsyncFields,
    AsyncFlag,
    AsyncMap,
    AsyncMaximum,
    AsyncMinimum,
    AsyncMultiRegister,
    AsyncRegister,
    AsyncSet,
    Timeout,
)
from kvstore.client.arguments.keys import Key
from kvstore.client.arguments.times import Ttl
from kvstore.client.basics.method_hints import takes_no_value
from kvstore.client.sync.loop_thread import Handle
from kvstore.client.values.records import Written
from kvstore.clocks.versions import Version
from kvstore.crdt.updates import Element, Scalar


class CrdtHandle(Handle):
    """Base class of the handles: a location and the type of its value."""

    _inner: AsyncCrdtHandle


class Counter(CrdtHandle):
    """A number to which all clients can add concurrently.

    In leader mode, a busy counter with a `ttl` causes conflicts. Use `db.increment` for it.

    In the other modes, a delete with a `context` must remove exactly the sum that was read. It raises
    PreconditionFailed if one node has since made over 8 additions, or a single one to a counter in a map. Subtract what
    you have read with `add(-amount)` instead. If no reachable replica has what you have read, the delete raises
    NotReady or times out; try it again later.
    """

    _inner: AsyncCounter

    def add(
        self, amount: int = 1, *, at_least: int | None = None, at_most: int | None = None, timeout: Timeout = None
    ) -> Version:
        """Add an integer, which may be negative.

            db.counter("visits").add(3)
            db.counter("tickets").add(-1, at_least=0)  # PreconditionFailed when they are sold out

        `at_least` and `at_most` are bounds for the sum. They need a keyspace with a leader; others raise WrongMode.

        In a keyspace with a leader the addition takes effect exactly once, like every write. In the other modes, an
        interrupted addition is retried only at the same replica, because another one might count it twice. If that
        replica does not return in time, it raises OutcomeUnknown, QuorumNotMet or DeadlineExceeded: check with
        `outcome(error)`.
        """
        return self._thread.run_direct(self._inner.add(amount, at_least=at_least, at_most=at_most, timeout=timeout))

    def increment(
        self, amount: int = 1, *, at_least: int | None = None, at_most: int | None = None, timeout: Timeout = None
    ) -> int:
        """Add an integer like `add`, and return the new sum.

            ticket = db.counter("tickets").increment()  # with a leader, no other client gets this number

        With a leader it reads the counter and writes it if it has not changed, and otherwise repeats. So on a busy key
        use `add`, or `increment` of the space. In the other modes the sum is that of the replica which executes the
        addition, so concurrent calls at different replicas may return the same sum.
        """
        return self._thread.run_direct(
            self._inner.increment(amount, at_least=at_least, at_most=at_most, timeout=timeout)
        )

    def value(self, *, timeout: Timeout = None) -> int:
        """Return the sum; 0 if the counter does not exist."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Set(CrdtHandle):
    """A set of str, bytes and int. If an element is added and removed concurrently, it stays in the set.

    A set or map of 20,000 elements blocks a node for up to 200 ms. Spread that many over several keys.
    """

    _inner: AsyncSet

    def add(self, *elements: Element, timeout: Timeout = None) -> Version:
        """Add elements, in a single write.

        db.set("cart:42").add("milk", "tea")
        """
        return self._thread.run_direct(self._inner.add(*elements, timeout=timeout))

    def add_in_full(self, *elements: Element, timeout: Timeout = None) -> Written:
        """Add elements like `add`, and return version, operation id and receipt.

        written = db.set("cart:42").add_in_full("milk")
        written.receipt.on_disk
        """
        return self._thread.run_direct(self._inner.add_in_full(*elements, timeout=timeout))

    def remove(self, *elements: Element, timeout: Timeout = None) -> bool:
        """Remove elements, in a single write. Returns whether any of them was in the set."""
        return self._thread.run_direct(self._inner.remove(*elements, timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> frozenset[Element]:
        """Return all elements."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Register(CrdtHandle):
    """A single value: str, bytes, a number or a bool. Of concurrent assignments the newest wins."""

    _inner: AsyncRegister

    def assign(self, value: Scalar, *, timeout: Timeout = None) -> Version:
        """Replace the value.

        db.map("user:1").register("name").assign("Ada")
        """
        return self._thread.run_direct(self._inner.assign(value, timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> Scalar | None:
        """Return the value; None if nothing was assigned."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class MultiRegister(CrdtHandle):
    """A register that keeps all values that were assigned concurrently."""

    _inner: AsyncMultiRegister

    def assign(self, value: Scalar, *, timeout: Timeout = None) -> Version:
        """Replace all current values by one."""
        return self._thread.run_direct(self._inner.assign(value, timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> list[Scalar]:
        """Return the values, oldest first; normally there is one."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Flag(CrdtHandle):
    """A bool. If it is enabled and disabled concurrently, it is enabled."""

    _inner: AsyncFlag

    def enable(self, *, timeout: Timeout = None) -> Version:
        """Enable the flag.

        db.flag("dark-mode").enable()
        """
        return self._thread.run_direct(self._inner.enable(timeout=timeout))

    def disable(self, *, timeout: Timeout = None) -> bool:
        """Disable the flag. Returns whether it was enabled."""
        return self._thread.run_direct(self._inner.disable(timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> bool:
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Maximum(CrdtHandle):
    """The largest number that was assigned."""

    _inner: AsyncMaximum

    def assign(self, number: float, *, timeout: Timeout = None) -> Version:
        """Assign a number. This has no effect if the current one is larger.

        db.maximum("highscore").assign(9000)
        """
        return self._thread.run_direct(self._inner.assign(number, timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> float | None:
        """Return the number; None if nothing was assigned."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Minimum(Maximum):
    """The smallest number that was assigned."""

    _inner: AsyncMinimum


class Fields(CrdtHandle):
    """Creates handles of the fields of a map."""

    _inner: AsyncFields

    def counter(self, key: Key, *, ttl: Ttl | None = None) -> Counter:
        """Return a handle of the field `key` as a counter. A `ttl` is refused: a map expires only as a whole."""
        return Counter(self._inner.counter(key, ttl=ttl), self._thread)

    @takes_no_value
    def set(self, key: Key) -> Set:
        """Return a handle of the field `key` as a set."""
        return Set(self._inner.set(key), self._thread)

    def register(self, key: Key) -> Register:
        """Return a handle of the field `key` as a register."""
        return Register(self._inner.register(key), self._thread)

    def multi_register(self, key: Key) -> MultiRegister:
        """Return a handle of the field `key` as a register that keeps all concurrently assigned values."""
        return MultiRegister(self._inner.multi_register(key), self._thread)

    def flag(self, key: Key) -> Flag:
        """Return a handle of the field `key` as a flag."""
        return Flag(self._inner.flag(key), self._thread)

    def maximum(self, key: Key) -> Maximum:
        """Return a handle of the field `key` as a maximum."""
        return Maximum(self._inner.maximum(key), self._thread)

    def minimum(self, key: Key) -> Minimum:
        """Return a handle of the field `key` as a minimum."""
        return Minimum(self._inner.minimum(key), self._thread)

    def map(self, key: Key) -> "Map":
        """Return a handle of the field `key` as a map."""
        return Map(self._inner.map(key), self._thread)

    def __getitem__(self, name: str) -> "Field":
        """Return a handle of a field: a set by default; its methods return handles of fields below it."""
        return Field(self._inner.__getitem__(name), self._thread)


class Map(Fields):
    """Named fields with CRDT values of any type. If a field is updated and removed concurrently, the update survives.
    Keep a map as small as a `Set`.

    A map remembers the last 256 sums that were removed with its counters. An addition that arrives late can bring an
    older sum back. If you remove counters often, give each its own key.
    """

    _inner: AsyncMap

    def remove(self, *names: str, timeout: Timeout = None) -> bool:
        """Remove fields with their content, in a single write. Returns whether any of them existed."""
        return self._thread.run_direct(self._inner.remove(*names, timeout=timeout))

    def value(self, *, timeout: Timeout = None) -> dict[str, Any]:
        """Return all fields by name."""
        return self._thread.run_direct(self._inner.value(timeout=timeout))


class Field(Set, Fields):
    """A field of a map. It can be used as a set, or as a map with fields of its own."""

    _inner: AsyncField
