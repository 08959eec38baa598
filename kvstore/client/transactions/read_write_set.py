"""Read-write set of a transaction: versions it has read and commands it will write, by partition, and its limits
(pure).
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kvstore.client.aio.crdt_values import updated_value
from kvstore.client.rpc.request_batch import OPERATION_BYTES
from kvstore.core.commands import Command, Condition, Kind, Stored
from kvstore.core.crdt import updates
from kvstore.core.crdt.updates import Type, Update, Verb
from kvstore.core.errors import TransactionConflict, TransactionTooLarge
from kvstore.core.ids import GroupId
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.core.transaction_messages import OPERATIONS_MAX, Check, PrepareRequest, RangeCheck, digest_of

KeyRow = tuple[bytes, Stored]
_NONE, _STAMP, _ABSENT = int(Condition.NONE), int(Condition.STAMP), int(Condition.ABSENT)


class Remaining(NamedTuple):
    """Remaining limits of a transaction."""

    operations: int
    """Keys read, ranges read and keys written. Each locked key counts as one."""
    bytes: int
    """Total size of these operations as sent."""
    seconds: float


@dataclass(slots=True)
class Part:
    """The reads and writes in one partition."""

    checks: dict[bytes, int] = field(default_factory=dict)
    """The stamp that each key had when it was read; 0: it did not exist."""
    ranges: list[RangeCheck] = field(default_factory=list)
    writes: dict[bytes, Command] = field(default_factory=dict)


class ReadWriteSet:
    """Collects the reads that must still be valid at the commit, and the writes."""

    def __init__(self) -> None:
        self.parts: dict[GroupId, Part] = {}
        self.operations = 0
        self.size = 0
        """Approximate size in bytes."""
        self.writes = False
        """Whether there is anything to write."""

    def part(self, group: GroupId) -> Part:
        return self.parts.get(group) or self.parts.setdefault(group, Part())

    def read(self, group: GroupId, key: bytes, stamp: int) -> None:
        """Record the version of a key that was read. Raises TransactionConflict if it differs from an earlier read,
        or TransactionTooLarge.
        """
        checks = self.part(group).checks
        if key not in checks:
            self._grow(1, len(key) + OPERATION_BYTES)
            checks[key] = stamp
        elif checks[key] != stamp:
            raise conflict_error(key)

    def read_range(self, group: GroupId, start: bytes, end: bytes, rows: Sequence[tuple[bytes, int]]) -> None:
        """Record the content of a range that was read, from `start` to before `end`. Raises TransactionTooLarge."""
        self._grow(1, len(start) + len(end) + OPERATION_BYTES)
        self.part(group).ranges.append(RangeCheck(start, end, digest_of(rows)))

    def write(self, group: GroupId, command: Command) -> None:
        """Add a command; it replaces an earlier one for the same key. Raises TransactionTooLarge."""
        writes = self.part(group).writes
        before = writes.get(command.key)
        if before is None:
            self._grow(1, _weight(command))
        else:
            self._grow(0, _weight(command) - _weight(before))
        writes[command.key], self.writes = command, True

    def add(self, group: GroupId, key: bytes, amount: int) -> None:
        """Add to a counter. Raises InvalidRequest, or WrongType if the transaction has put another kind of value
        there.
        """
        data = _encode_addition(amount)
        before = self.part(group).writes.get(key)
        if before is not None and before.kind == Kind.UPDATE:
            data = _encode_addition(amount + updates.decode(before.value).arguments[0])
        if before is None or before.kind == Kind.UPDATE:
            self.write(group, Command(0, Kind.UPDATE, key, data))
        else:
            current = Stored(0, before.value) if before.kind == Kind.PUT else None
            self.write(group, Command(0, Kind.PUT, key, updated_value(key, current, data)))

    def _grow(self, operations: int, size: int) -> None:
        if self.operations + operations > OPERATIONS_MAX:
            raise TransactionTooLarge(
                f"a transaction has at most {OPERATIONS_MAX:,} operations (keys read, ranges read, keys written), and "
                "this would be one more; nothing was written: split it into several transactions"
            )
        if self.size + size > REQUEST_BYTES_MAX:
            raise TransactionTooLarge(
                f"a transaction has at most {REQUEST_BYTES_MAX:,} bytes, and with this it would have "
                f"{self.size + size:,}; nothing was written: split it into several transactions"
            )
        self.operations += operations
        self.size += size

    def remaining(self, seconds: float) -> Remaining:
        return Remaining(OPERATIONS_MAX - self.operations, REQUEST_BYTES_MAX - self.size, max(0.0, seconds))

    def single_write(self) -> tuple[GroupId, Command, int, int] | None:
        """Return group, command, condition and stamp if the transaction only puts or deletes one key and has read no
        other.
        """
        touched = [(group, part) for group, part in self.parts.items() if part.checks or part.ranges or part.writes]
        if len(touched) != 1:
            return None
        ((group, part),) = touched
        if len(part.writes) != 1 or part.ranges or not part.checks.keys() <= part.writes.keys():
            return None
        (command,) = part.writes.values()
        if command.kind == Kind.UPDATE:
            return None
        stamp = part.checks.get(command.key)
        if stamp is None:
            return group, command, _NONE, 0
        return group, command, _STAMP if stamp else _ABSENT, stamp

    def prepare_requests(
        self, client: int, answered_below: int, sequence: int, snapshot: int
    ) -> list[tuple[GroupId, PrepareRequest]]:
        """Return the part of each partition. One that has writes comes first: it coordinates the commit."""
        shares = [
            (
                group,
                PrepareRequest(client, answered_below, sequence, snapshot, _checks(part), part.ranges, _commands(part)),
            )
            for group, part in self.parts.items()
            if part.checks or part.ranges or part.writes
        ]
        return sorted(shares, key=lambda share: not share[1].commands)


def _encode_addition(amount: int) -> bytes:
    """Encode an addition. Raises InvalidRequest unless the amount is a 64-bit integer."""
    update = Update(Type.COUNTER, Verb.ADD, (amount,))
    updates.check(update)
    return updates.encode(update)


def _checks(part: Part) -> list[Check]:
    return [Check(key, stamp) for key, stamp in part.checks.items()]


def _commands(part: Part) -> list[Command]:
    return list(part.writes.values())


def _weight(command: Command) -> int:
    return len(command.key) + len(command.value) + OPERATION_BYTES


def conflict_error(key: bytes) -> TransactionConflict:
    """Return the error for a key that was changed by another client."""
    return TransactionConflict(f"{key!r} changed since it was read; nothing was written", key=key)


# --- own writes -------------------------------------------------------------------------------------------------------


def apply_own_write(key: bytes, row: Stored | None, own: Command | None) -> Stored | None:
    """Apply the transaction's own command to a committed row. Raises WrongType."""
    if own is None:
        return row
    if own.kind == Kind.UPDATE:
        return Stored(0, updated_value(key, row, own.value))
    return Stored(0, own.value) if own.kind == Kind.PUT else None


def merge_own_writes(rows: Sequence[KeyRow], own: Sequence[Command]) -> list[KeyRow]:
    """Apply the transaction's own commands to the rows of a range. Returns the rows in the order of their keys."""
    together: dict[bytes, Stored | None] = dict(rows)
    for command in own:
        together[command.key] = apply_own_write(command.key, together.get(command.key), command)
    return sorted((key, row) for key, row in together.items() if row is not None)
