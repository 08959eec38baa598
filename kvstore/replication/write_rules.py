"""The rules that decide the writes of a client, in the leaderless and multi-leader modes.

* A context may name only writes that can exist.
* A retry of a remembered operation writes nothing, and gets the result of the first attempt. A write that has
  the id of that operation and another fingerprint (a hash of its content) is refused.
* A write replaces the twins of what its context covers, and a fold whose parts it covers (`clocks/causality.py`). It is
  refused if it covers only some of those parts, unless it is an overwrite (`clocks/overwrites.py`).
* Where the last writer wins, a write with a context drops the stored value that this does not cover, as if the two had
  met on their way between replicas. A write without a context is meant to replace whatever the key has.
* A write may not increase the number or the size of a key's siblings beyond their limits.
* An atomic batch is written completely or not at all. Its writes have one timestamp and consecutive dots, so two
  batches have the same order (`causality.write_order`) at all their keys.

`decide_batch` is the entry point. The modes differ in how a write changes the versions of its key (`ConflictRule`).
Their `writes.py` apply and replicate the rulings.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from kvstore.clocks.causality import (
    OVERWRITE_MARK,
    Context,
    Dot,
    Sibling,
    Versions,
    before_gaps,
    context_for_writer,
    covers,
    covers_any_part,
    covers_parts,
    gaps,
    replaced_twins,
    with_single_write,
    without_expired,
)
from kvstore.clocks.encoding import encode_context, has_context, may_expire
from kvstore.clocks.hybrid_clock import HybridClock, Timestamp, wall_of
from kvstore.clocks.overwrites import OWN, PREFIXES, STRANDED, context_of_write, reappearing_values
from kvstore.core.errors import Corruption, InvalidRequest, OperationReused
from kvstore.core.ids import Instant, Millis
from kvstore.core.write_status import Status
from kvstore.crdt import updates
from kvstore.crdt.maps import value_at
from kvstore.crdt.merge_functions.merger import Merger
from kvstore.crdt.state import PARTLY_FOLDED, Refusal, merge_states
from kvstore.crdt.updates import INTEGER_MAX, Type
from kvstore.data_model import edits
from kvstore.data_model.commands import RETURNS_SUM, Command, Kind, PutBatch, Result, fingerprints_differ
from kvstore.replication.attempts import Attempt, Operations
from kvstore.replication.crdt.causal_records import content_at
from kvstore.replication.dropped_values import DroppedValue, Reason, dropped_unseen
from kvstore.replication.renewals import renewed_values, with_renewals

_DELETE: Final = int(Kind.DELETE)
_WRITTEN: Final = int(Status.WRITTEN)
_TOO_MANY: Final = int(Status.TOO_MANY_SIBLINGS)
_NOT_EXECUTED: Final = int(Status.NOT_EXECUTED)
_NOTHING_SEEN: Final = encode_context({})
MERGED_LIMIT_FACTOR: Final = 10
"""With a merge function, a key may have this many times more siblings, because readers get them as one value."""


class Settings(Protocol):
    """The settings that both modes have."""

    @property
    def lww(self) -> bool: ...
    @property
    def keeps_siblings(self) -> bool: ...
    @property
    def merger(self) -> Merger | None: ...
    @property
    def siblings_max(self) -> int: ...
    @property
    def record_bytes_max(self) -> int: ...


class Writer(Protocol):
    """The replica that accepts a write. `actor` and `counter` are the dot of its last one."""

    actor: int
    counter: int
    clock: HybridClock

    @property
    def settings(self) -> Settings: ...
    @property
    def table(self) -> Operations: ...


class Request(Protocol):
    """The fields that the write requests of both modes have."""

    @property
    def client(self) -> int: ...
    @property
    def atomic(self) -> bool: ...
    @property
    def attempt(self) -> Attempt: ...
    @property
    def fingerprint(self) -> int: ...


class Proposal(NamedTuple):
    """A command, the context that its client has seen, and the versions of its key before it."""

    command: Command
    context: Context
    known: Versions


class Resolution(NamedTuple):
    """The effect of a write on its key, under the conflict policy of the keyspace."""

    sibling: Sibling
    replaces: Context
    after: Versions
    seen_by_client: Context
    counter: int
    """The last counter that the write uses."""
    lost: Sequence[DroppedValue]
    renewed: tuple[Sibling, ...] = ()
    """The values whose expiry a renewal changes. Its `sibling` is not stored."""
    removed: Sequence[Dot] = ()
    """In multi-leader mode, further values that the write removes, which `replaces` cannot name."""


ConflictRule = Callable[[Proposal, Sibling, Millis], Resolution | Refusal]
"""Returns the effect of a proposal that is written as this sibling at this time. It changes nothing, and ignores the
limits of siblings.
"""


class Ruling(NamedTuple):
    """The outcome of one command. Without a `write` it changes nothing: it was refused, or is a retry."""

    result: Result
    after: Versions
    write: Resolution | None = None
    lost: Sequence[DroppedValue] = ()

    @property
    def is_accepted(self) -> bool:
        """Whether the command is written, by this attempt or an earlier one."""
        return self.result.status == _WRITTEN


def client_context(writer: Writer, key: bytes, encoded: bytes) -> Context:
    """Decode the context of a command. Raise InvalidRequest if it contains writes that cannot exist.

    Replicas exchange no gaps, so the result stops before them. `_resolve_copies` removes the values beyond.
    """
    if not encoded:
        return {}
    try:
        context = context_of_write(encoded)
    except Corruption as error:
        raise InvalidRequest(f"{error}; read the key again", key=key) from error
    # A negative actor names a single write, without the earlier ones of that actor (`clocks/causality.py`).
    ours = max(context.get(writer.actor, 0), context.get(-writer.actor, 0))
    if ours > writer.counter or not all(0 < counter <= INTEGER_MAX for counter in context.values()):
        raise InvalidRequest("the context contains writes that never happened; read the key again", key=key)
    return before_gaps(context)


def exceeds_limits(settings: Settings, known: Versions, after: Versions, wall: Millis) -> bool:
    """Return whether a write exceeds the sibling or size limit. A key that is above a limit may stay as large."""
    if len(after.siblings) <= 1:
        return False

    # Hidden values have a limit of their own (`hidden_values.py`).
    known = without_expired(known, wall)
    after = without_expired(after, wall)
    siblings_max = settings.siblings_max * (1 if settings.merger is None else MERGED_LIMIT_FACTOR)
    if len(after.siblings) > max(siblings_max, len(known.siblings)):
        return True
    return sum(map(len, after.values)) > max(settings.record_bytes_max, sum(map(len, known.values)))


def resolve_renewal(proposal: Proposal, sibling: Sibling, wall: Millis, *, is_merged: bool) -> Resolution | Refusal:
    """The `ConflictRule` of an `Expire` edit of plain values, under all policies. The context does not change."""
    command, context, known = proposal
    renewed = renewed_values(known, command, sibling.timestamp, wall, is_merged)
    if not renewed:
        return Refusal(Status.NOT_FOUND, 0)

    after = Versions(known.context, with_renewals(known.siblings, renewed))
    seen = with_single_write(context, sibling.dot)
    return Resolution(replace(sibling, value=None, expires=0), {}, after, seen, sibling.counter, (), renewed)


def is_backdated(settings: Settings, request: Request) -> bool:
    """Return whether the writes get the time of an earlier attempt (`attempts.py`)."""
    return request.attempt.is_retry and settings.lww


def decide_batch(
    writer: Writer,
    now: Instant,
    request: Request,
    proposals: Sequence[Proposal],
    resolve: ConflictRule,
    timestamp_min: int = 0,
) -> list[Ruling]:
    """Decide each command, given the result of those before it. Only the clock changes.

    No write is backdated to before `timestamp_min`. Raise InvalidRequest or Corruption.

    If a part of an atomic batch is remembered, another replica has accepted all of it, so the limits do not apply.
    Where the last writer wins, that part is written again: with dots of two actors, the batch could win a tie of
    timestamps at one key and lose it at another.
    """
    # For each command: (status, timestamp) of an earlier attempt, or None.
    outcomes = [writer.table.outcome(request.client, each.command.sequence) for each in proposals]
    was_accepted = request.atomic and any(outcomes)
    timestamps = _timestamps(writer, now, request, proposals, timestamp_min)
    if was_accepted and writer.settings.lww and not all(outcomes):
        timestamps = [max(timestamp_min, *(outcome[1] for outcome in outcomes if outcome))] * len(proposals)
        outcomes = [None] * len(proposals)

    wall = writer.clock.expiry_time(now.wall)
    counter = writer.counter
    latest: dict[bytes, Versions] = {}  # nothing is stored yet, so a later command of a key finds its versions here
    rulings: list[Ruling] = []
    for (command, context, stored), outcome, timestamp in zip(proposals, outcomes, timestamps, strict=True):
        known = latest.get(command.key, stored)
        if outcome is not None:
            _check_not_reused(writer, request, command)
            rulings.append(_repeated(known, (request.client, command.sequence), outcome[1]))
            continue

        if command.kind == _DELETE:
            value = None
            expires = 0
            if not command.context:  # it deletes what is there, which at a retry may be newer than the first attempt
                context = context or known.context
        else:
            value = command.value
            # the timestamp of a retry may be earlier
            expires = command.expiry(min(wall, wall_of(Timestamp(timestamp))))
        sibling = Sibling(
            writer.actor, counter + 1, timestamp, value, request.client, command.sequence, expires, request.fingerprint
        )

        # The conflict policy may refuse the write, or the limits may. Only an accepted write uses up counters.
        resolve_one = partial(_resolve_overwrite, resolve) if command.context.startswith(PREFIXES) else resolve
        if context and command.kind != Kind.EDIT and writer.settings.keeps_siblings:
            resolve_one = partial(_resolve_copies, resolve_one)
        write = resolve_one(Proposal(command, context, known), sibling, wall)
        if isinstance(write, Refusal):
            rulings.append(Ruling(_refusal(write.status, write.detail, timestamp), known))
        elif not was_accepted and exceeds_limits(writer.settings, known, write.after, wall):
            rulings.append(_too_many_siblings(command.key, known, write.sibling, wall))
        else:
            counter = write.counter
            latest[command.key] = write.after
            total = _sum_after(command, write.after, wall) if command.timestamp == RETURNS_SUM else None
            timestamp_or_sum = timestamp if total is None else total
            result = Result(_WRITTEN, timestamp, timestamp_or_sum, encode_context(write.seen_by_client))
            lost = write.lost
            if writer.settings.lww and command.context:
                lost = [*lost, *dropped_unseen(command.key, context, known, write.after)]
            rulings.append(Ruling(result, write.after, write, lost))

    if request.atomic and not was_accepted and not all(each.is_accepted for each in rulings):
        return list(map(_withdrawn, rulings, proposals))
    return rulings


def _resolve_overwrite(
    resolve: ConflictRule, proposal: Proposal, sibling: Sibling, wall: Millis
) -> Resolution | Refusal:
    """Resolve a write that also replaces the earlier values of its client (`clocks/overwrites.py`)."""
    command, context, known = proposal
    if command.context.startswith(STRANDED) and not sibling.fingerprint:
        sibling = replace(sibling, fingerprint=OVERWRITE_MARK)

    missed = (each for each in known.siblings if not (covers(context, each.dot) or each.has_expired(wall)))
    own = [each.dot for each in missed if sibling.follows_in_client(each)]
    return _resolve_without(own, resolve, proposal, sibling, wall)


def _resolve_copies(resolve: ConflictRule, proposal: Proposal, sibling: Sibling, wall: Millis) -> Resolution | Refusal:
    """Resolve a write that also replaces what its client has read beyond a gap, or as a twin or in a fold."""
    command, context, known = proposal
    stated = context_of_write(command.context)
    seen = stated if gaps(stated) else context
    left = [each for each in known.siblings if not covers(seen, each.dot)]
    folds = [each for each in left if covers_any_part(seen, each) and not each.has_expired(wall)]
    is_overwrite = command.context.startswith(PREFIXES)
    if not (is_overwrite or all(covers_parts(seen, each) for each in folds)):
        return PARTLY_FOLDED

    copies = [each.dot for each in (*folds, *replaced_twins(known.siblings, left))]
    if seen is stated:
        copies += [each.dot for each in known.siblings if covers(seen, each.dot) and not covers(context, each.dot)]
        copies += reappearing_values(known, context, copies)
    return _resolve_without(copies, resolve, proposal, sibling, wall)


def _resolve_without(
    removed: list[Dot], resolve: ConflictRule, proposal: Proposal, sibling: Sibling, wall: Millis
) -> Resolution | Refusal:
    """Resolve a write that removes these values, although its context does not cover them."""
    command, context, known = proposal
    others = Versions(known.context, tuple(each for each in known.siblings if each.dot not in removed))
    write = resolve(Proposal(command, context, others), sibling, wall)
    return write if isinstance(write, Refusal) else write._replace(removed=[*write.removed, *removed])


def contexts_for_fast_path(puts: PutBatch, records: list[bytes]) -> list[bytes] | None:
    """Return the contexts of puts without prefixes; None if their stored records need the rules of this module."""
    if any(map(may_expire, records)):
        return None  # values may be hidden
    if not puts.contexts:
        return [b""] * len(records)

    # An overwrite is like any other put if it has seen the whole record.
    contexts = [context.removeprefix(OWN) for context in puts.contexts]
    if contexts != puts.contexts or any(context.startswith(STRANDED) for context in contexts):
        have_seen_all = len(set(puts.keys)) == len(records) and all(map(has_context, records, contexts))
        return contexts if have_seen_all else None
    return contexts


def _sum_after(command: Command, after: Versions, wall: Millis) -> int | None:
    """Return the sum that an addition has made; None for another command, or if a result cannot hold the sum."""
    if command.kind == Kind.UPDATE and (update := updates.decode(command.value)).type == Type.COUNTER:
        path = update.path
    elif command.kind == Kind.EDIT and isinstance(edits.decode(command.value), edits.Increment):
        path = ()
    else:
        return None

    content, _ = content_at(merge_states(after), wall)
    total: int | None = value_at(content, path, Type.COUNTER)
    return total if total is not None and abs(total) <= INTEGER_MAX else None


def _timestamps(
    writer: Writer, now: Instant, request: Request, proposals: Sequence[Proposal], timestamp_min: int
) -> Sequence[int]:
    """Return the timestamp of each command."""
    first = writer.clock.reserve(now.wall, len(proposals))
    timestamps = list(range(first, first + len(proposals)))
    if is_backdated(writer.settings, request):
        latest: dict[bytes, int] = {}
        for position, (command, context, known) in enumerate(proposals):
            operation = (request.client, command.sequence)
            timestamp = request.attempt.lww_timestamp(now, Timestamp(timestamps[position]), known, context, operation)
            # Writes of one key keep their order in the batch, however far each is backdated.
            after_previous = latest.get(command.key, 0) + 1
            timestamps[position] = latest[command.key] = max(timestamp, timestamp_min, after_previous)
    return _one_timestamp(timestamps) if request.atomic else timestamps


def _one_timestamp(timestamps: Sequence[int]) -> Sequence[int]:
    """Return the timestamps of an atomic batch. The largest beats all values that any of its writes must replace."""
    return [max(timestamps)] * len(timestamps)


def _check_not_reused(writer: Writer, request: Request, command: Command) -> None:
    """Raise OperationReused if a remembered operation had other content."""
    given = request.fingerprint
    if given and fingerprints_differ(given, writer.table.fingerprint(request.client, command.sequence)):
        raise OperationReused(key=command.key)


def _repeated(known: Versions, operation: tuple[int, int], timestamp: int) -> Ruling:
    """Answer a retry, with the dot of the first attempt if that write has not been replaced since."""
    first = next((each for each in known.siblings if each.operation == operation), None)
    context = _NOTHING_SEEN if first is None else encode_context(context_for_writer(known, first.dot))
    return Ruling(Result(_WRITTEN, timestamp, timestamp, context), known)


def _refusal(status: int, detail: int, timestamp: int) -> Result:
    """Return the result of a command that has this timestamp and is not written."""
    return Result(status, detail, timestamp, _NOTHING_SEEN)


def _too_many_siblings(key: bytes, known: Versions, sibling: Sibling, wall: Millis) -> Ruling:
    """Refuse a write that would exceed the sibling or size limit."""
    lost = [DroppedValue(key, Reason.TOO_MANY_SIBLINGS, sibling)] if sibling.value is not None else []
    count = len(without_expired(known, wall).siblings)
    return Ruling(_refusal(_TOO_MANY, count, sibling.timestamp), known, lost=lost)


def _withdrawn(ruling: Ruling, proposal: Proposal) -> Ruling:
    """Return the ruling for a command of an atomic batch that is refused."""
    if ruling.write is None:
        return ruling
    return Ruling(_refusal(_NOT_EXECUTED, 0, ruling.write.sibling.timestamp), proposal.known)
