"""Causality: track which writes a value has seen, and which values of a key are concurrent.

Every write event has a *dot*: (actor, counter). An actor is one replica until it crashes: then it draws a new
number. It counts its writes, over all keys, and never uses a counter twice. A *context* (a version vector: actor ->
counter) covers writes of a key: all writes of that actor up to that counter. `Versions` is a replica's state of one
key, a dotted version vector set: the values that have not been replaced (*siblings*), each with its dot, and one
context that covers these and everything they replaced. (Preguiça et al., "Brief Announcement: Efficient Causality
Tracking in Distributed Storage Systems With Dotted Version Vectors", PODC 2012; Almeida et al., "Scalable and Accurate
Causality Tracking for Eventually Consistent Stores", 2014.)

    after_write(known, sibling, context)   the state of the replica that accepted a write: the write replaces what its
                                           client had seen, and is concurrent with everything else
    merged(known, other)                   the state after receiving the state of another replica

Replicas exchange states and merge them; order and repetition do not matter (a join-semilattice). A merge drops a value
if the other side's context covers its dot and the other side does not hold it any more: it was replaced there. So the
state that a replica sends must cover all its own earlier dots of that key. If an actor lost some (it crashed before
they were on disk), other replicas would drop these values as if they were replaced. Therefore a crash ends an actor,
and replicas send the whole state of a key, never a single write.

That is the whole protocol. The rest of this text, and most fields of `Sibling`, are for retries, merge functions and
expiry.

The same operation may get two dots, when its retry went to another coordinator that had not received the first try.
Clients see such *twins* as one value, but replicas keep both: if one replaced the other, a context would cover the dot
of a write that its client has not seen, and would replace it on replicas where it is the only one. A replica that finds
one twin replaced removes the other (`replication/leaderless/record_store.py`, `multileader/corrections.py`). A delete
is a write without a value (a tombstone).

Up to release 1.0, a *fold* took the place of old siblings, its *parts* (`crdt/merge_functions/merger.py`). It has
a dot of its own, which contexts from before the fold lack. So it names its parts, and goes when all are replaced.

A value may have an expiry time. From that instant on readers see a tombstone. The state of the replicas does not change
at expiry, so that they agree whatever their clocks show. Later, a replica may store that tombstone
(`replication/expired_values.py`). It has the dot of the value, and replaces it in a merge. A change of the expiry
keeps the dot, too (`replication/renewals.py`).
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from kvstore.core.ids import Millis

Context = dict[int, int]
"""A version vector: for each actor, all writes up to this counter. Treat as immutable once it is shared.

The context of a client may be *dotted*: the entry under an actor's negative number is one further write of that actor,
seen without all the writes before it. It may also have *gaps*: writes below the counter of their actor that the client
has not seen (`with_gaps`). The context of a replica has neither.
"""

ACTOR_MAX = 2**63 - 1
"""No replica has a larger actor, so that its negative number can be encoded."""
_GAP = ACTOR_MAX + 1
"""The bit that tells the entry of a gap from that of an actor."""
OVERWRITE_MARK = 2**32 - 1
"""Takes the place of the fingerprint in a value that hides the earlier ones of its client (`overwrites.py`)."""


class Dot(NamedTuple):
    """The id of one write event."""

    actor: int
    counter: int


class Span(NamedTuple):
    """The first and the last write of one actor that are parts of a fold."""

    actor: int
    first: int
    last: int


class Sibling(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One value of a key, or None for a tombstone, with its dot, its hybrid timestamp and its operation id."""

    actor: int
    counter: int
    timestamp: int
    value: bytes | None
    client: int = 0
    sequence: int = 0
    """With `client` the operation id; client 0: none."""
    expires: int = 0
    """When the value expires, in milliseconds since 1970; 0: never."""
    fingerprint: int = 0
    """See `commands.Fingerprint`."""
    renewed: int = 0
    """The timestamp of the last change of `expires`; 0: it is that of the write."""
    parts: tuple[Span, ...] = ()
    """The writes whose values a fold contains; empty if it was made below format level 9 or by an offline leader."""
    earlier: bytes = b""
    """Earlier updates in this state of a CRDT, with their operation ids (`leaderless/earlier_updates.py`)."""

    @property
    def dot(self) -> Dot:
        return Dot(self.actor, self.counter)

    @property
    def operation(self) -> tuple[int, int]:
        """The operation id: (client, sequence)."""
        return (self.client, self.sequence)

    @property
    def identity(self) -> tuple[int, int, int]:
        """What twins have in common. Two replicas may each accept another write under one reused operation id."""
        return (self.client, self.sequence, self.fingerprint)

    @property
    def spans(self) -> tuple[Span, ...]:
        """The writes whose values it contains."""
        return self.parts or (Span(self.actor, self.counter, self.counter),)

    def has_expired(self, wall: int) -> bool:
        return 0 < self.expires <= wall

    def follows_in_client(self, other: "Sibling") -> bool:
        """Return whether the client of this write has made the other one before."""
        return 0 != self.client == other.client and other.sequence < self.sequence

    def overwrites(self, other: "Sibling") -> bool:
        """Return whether this write was meant to replace the other one, but its replica lacked that."""
        return self.fingerprint == OVERWRITE_MARK and self.follows_in_client(other)


class Versions(msgspec.Struct, frozen=True):
    """The state of a key. Siblings are in the order of their dots; the context covers their dots."""

    context: Context
    siblings: tuple[Sibling, ...] = ()

    @property
    def is_deleted(self) -> bool:
        """Whether a reader finds no value: at most tombstones are left."""
        return all(sibling.value is None for sibling in without_overwritten(self.siblings))

    @property
    def writes(self) -> tuple[Sibling, ...]:
        """The siblings as clients see them: every write once, of twins the last renewed or the newest.

        A value is left out if its own client has overwritten it at a replica that lacked it.
        """
        if len(self.siblings) <= 1:
            return self.siblings
        oldest_first = sorted(self.siblings, key=lambda each: (each.renewed, write_order(each)))
        newest = {each.identity: each for each in oldest_first}
        writes = tuple(each for each in self.siblings if not each.client or newest[each.identity] is each)
        return without_overwritten(writes)

    @property
    def values(self) -> list[bytes]:
        return [sibling.value for sibling in self.writes if sibling.value is not None]

    @property
    def sibling_count(self) -> int:
        """The number in a receipt. Tombstones need no resolution, so they count only if nothing else is left."""
        return len(self.siblings) if len(self.siblings) <= 1 else len(self.values) or 1

    def sibling_count_at(self, wall: Millis) -> int:
        """Like `sibling_count`, with the values that have expired by this time as tombstones."""
        return len(self.siblings) if len(self.siblings) <= 1 else expired_as_tombstones(self, wall).sibling_count


EMPTY_VERSIONS = Versions({})
"""The state of a key that was never written."""

# ── writing and merging ───────────────────────────────────────────────────────────────────────────────────────────────


def after_write(known: Versions, sibling: Sibling, context: Context) -> Versions:
    """Return the state of a replica after a write by its own actor, whose client had seen `context`.

    If `context` names a single write that the replica has not received, the two become siblings. That is a false
    conflict: a vector cannot express that this write was replaced and the ones before it were not. So coordinators
    fetch it first (`replication/leaderless/early_writes.py`).

    >>> known = Versions({1: 1}, (Sibling(1, 1, 0, b"milk"),))
    >>> eggs = Sibling(2, 1, 0, b"eggs")
    >>> after_write(known, eggs, context={1: 1}).values, after_write(known, eggs, context={}).values
    ([b'eggs'], [b'milk', b'eggs'])
    """
    assert known.context.get(sibling.actor, 0) < sibling.counter, f"{sibling.dot} is used already"

    # This is `covers` without a Dot object for each sibling.
    get = context.get
    left = [each for each in known.siblings if get(each.actor, 0) < each.counter and get(-each.actor) != each.counter]

    seen = dict(known.context) if context == known.context else joined(known.context, context)
    seen[sibling.actor] = max(sibling.counter, seen.get(sibling.actor, 0))
    return Versions(seen, _sorted_by_dot([*left, sibling]))


def merged(one: Versions, other: Versions) -> Versions:
    """Merge two states of a key. Return `one` itself if `other` adds nothing.

    It is commutative and idempotent. It is associative, except that only some orders may show a fold to be obsolete.

    >>> milk = Versions({1: 1}, (Sibling(1, 1, 0, b"milk"),))
    >>> eggs = (Sibling(2, 1, 0, b"eggs"),)
    >>> merged(milk, Versions({1: 1, 2: 1}, eggs)).values, merged(milk, Versions({2: 1}, eggs)).values
    ([b'eggs'], [b'milk', b'eggs'])
    """
    if not one.context:
        return other

    seen = one.context  # no Dot objects are created here: this is the hot path of every replica
    if len(one.siblings) == 1 and descends(seen, other.context):
        only = one.siblings[0]
        if other.context.get(only.actor, 0) < only.counter and not only.parts:
            return one  # the usual case: a write that replaced everything

    surviving = [left for sibling in one.siblings if (left := _survivor(sibling, other)) is not None]
    # A sibling that `one` covers is either among its own, or was replaced there.
    arriving = [
        sibling
        for sibling in other.siblings
        if seen.get(sibling.actor, 0) < sibling.counter and not (sibling.parts and _has_replaced_parts(one, sibling))
    ]

    if descends(seen, other.context):
        # `other` has no new write, but it may have replaced a sibling, or have a later copy of one.
        if tuple(surviving) == one.siblings:
            return one
        return Versions(one.context, tuple(surviving))
    return Versions(joined(one.context, other.context), _sorted_by_dot(surviving + arriving))


def _survivor(sibling: Sibling, other: Versions) -> Sibling | None:
    """Return what a merge with `other` leaves of a sibling; None if it was replaced there."""
    actor = sibling.actor
    counter = sibling.counter
    if other.context.get(actor, 0) < counter:
        # `other` has not seen it, but may have replaced all that it contains.
        return None if sibling.parts and _has_replaced_parts(other, sibling) else sibling

    # `other` has seen it. So either it still holds it, or a write there has replaced it.
    for each in other.siblings:
        if each.counter == counter and each.actor == actor:
            return later_copy(sibling, each)
    return None


def later_copy(one: Sibling, other: Sibling) -> Sibling:
    """Merge two copies of one write. The newer renewal stays, and of equal ones the tombstone of its expiry.

    A restored copy lacks `earlier`, and loses against one that has it.
    """
    ours = (one.renewed, one.expires, one.value is None, one.earlier)
    return other if (other.renewed, other.expires, other.value is None, other.earlier) > ours else one


def _sorted_by_dot(siblings: list[Sibling]) -> tuple[Sibling, ...]:
    if len(siblings) <= 1:
        return tuple(siblings)
    return tuple(sorted(siblings, key=lambda each: (each.actor, each.counter)))


def context_for_writer(after: Versions, dot: Dot) -> Context:
    """Return the context for the client of the write `dot`.

    It covers that write and everything replaced, but no sibling. An older sibling by the same actor makes it dotted.

    >>> after = Versions({1: 7, 2: 4}, (Sibling(1, 5, 0, b"old"), Sibling(1, 7, 0, b"mine"), Sibling(2, 3, 0, b"new")))
    >>> context_for_writer(after, Dot(1, 7))
    {1: 4, 2: 2, -1: 7}
    """
    if len(after.siblings) == 1 and after.siblings[0].dot == dot:
        return context_for_reader(after) if isinstance(after, PartlyExpiring) else after.context  # the usual case

    # Twins are one write to the client, so its next write must replace them all.
    twins = {sibling.identity for sibling in after.siblings if sibling.dot == dot and sibling.client}
    mine = [sibling for sibling in after.siblings if sibling.dot == dot or sibling.identity in twins]

    # A counter covers all earlier writes of its actor, so it has to stop before the first sibling of another client.
    seen = dict(after.context)
    for sibling in after.siblings:
        if sibling not in mine:
            _stop_before(seen, sibling)

    # Beyond such a sibling, the client's own write can only be named singly.
    for sibling in mine:
        if sibling.counter > seen[sibling.actor]:
            seen = with_single_write(seen, sibling.dot)
    return {actor: counter for actor, counter in seen.items() if counter > 0}


def _stop_before(seen: Context, sibling: Sibling) -> None:
    """Lower a vector until it covers neither this sibling nor a part of it."""
    for actor, first, _ in (Span(sibling.actor, sibling.counter, sibling.counter), *sibling.parts):
        if first <= seen.get(actor, 0):
            seen[actor] = first - 1


# ── twins, overwrites and folds ───────────────────────────────────────────────────────────────────────────────────────


def replaced_twins(before: Iterable[Sibling], after: Sequence[Sibling]) -> list[Sibling]:
    """Return the values that are left `after` a change, although it has removed another attempt of their write."""
    left = {each.dot for each in after}
    gone = {each.identity: each for each in before if each.client and each.dot not in left}
    # The other attempt may be gone because it has expired, which says nothing about a twin that was renewed.
    twins = ((each, gone[each.identity]) for each in after if each.value is not None and each.identity in gone)
    return [each for each, other in twins if each.renewed <= other.renewed]


def without_overwritten(siblings: tuple[Sibling, ...]) -> tuple[Sibling, ...]:
    """Leave out the values that an overwrite hides (`overwrites.py`). It does so even after it has expired."""
    if len(siblings) > 1:
        for marked in [each for each in siblings if each.fingerprint == OVERWRITE_MARK]:
            siblings = tuple(each for each in siblings if not marked.overwrites(each))
    return siblings


def _has_replaced_parts(versions: Versions, fold: Sibling) -> bool:
    """Return whether a state has seen all parts of a fold, and has none of them left, alone or in another fold."""
    left = (span for each in versions.siblings for span in each.spans)
    return covers_parts(versions.context, fold) and not any(
        span.actor == part.actor and span.first <= part.last and part.first <= span.last
        for span in left
        for part in fold.parts
    )


# ── contexts ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def covers(context: Context, dot: Dot) -> bool:
    """Return whether the context covers that write.

    >>> [counter for counter in range(1, 9) if covers({1: 3, -1: 7}, Dot(1, counter))]
    [1, 2, 3, 7]
    """
    actor, counter = dot
    if context.get(actor, 0) < counter:
        return context.get(-actor) == counter
    return context.get(_GAP | (actor ^ counter)) != counter


def covers_parts(context: Context, fold: Sibling) -> bool:
    """Return whether the context covers all parts of a fold."""
    return all(context.get(actor, 0) >= last for actor, _, last in fold.parts)


def covers_any_part(context: Context, fold: Sibling) -> bool:
    """Return whether the context may cover a part of a fold."""
    return any(
        context.get(actor, 0) >= first or first <= context.get(-actor, 0) <= last for actor, first, last in fold.parts
    )


def with_single_write(context: Context, dot: Dot) -> Context:
    """Return a dotted context that also covers this write, but not the ones before it."""
    return {**context, -dot.actor: dot.counter}


def single_writes(context: Context) -> list[Dot]:
    """Return the writes that a dotted context names singly."""
    return [Dot(-actor, counter) for actor, counter in context.items() if actor < 0]


def with_gaps(context: Context, dots: Iterable[Dot]) -> Context:
    """Return the context without these writes, which its vector covers.

    Each gap is an entry with its counter, under a number that no actor has. So tokens keep their format.

    >>> [counter for counter in range(1, 9) if covers(with_gaps({1: 5}, [Dot(1, 2), Dot(1, 3)]), Dot(1, counter))]
    [1, 4, 5]
    """
    return context | {_GAP | (actor ^ counter): counter for actor, counter in dots}


def gaps(context: Context) -> list[Dot]:
    """Return the writes that `with_gaps` has left out."""
    dots = [Dot(number ^ _GAP ^ counter, counter) for number, counter in context.items() if number >= _GAP]
    return [dot for dot in dots if 0 < dot.counter < context.get(dot.actor, 0)]


def without_gaps(context: Context) -> Context:
    """Return a context that also covers the writes in its gaps."""
    entries = with_gaps({}, gaps(context))
    return {actor: counter for actor, counter in context.items() if actor not in entries} if entries else context


def before_gaps(context: Context) -> Context:
    """Return a context without gaps that covers no further write.

    It names the last write of such an actor singly. A replica that has this write also has the earlier ones.

    >>> before_gaps(with_gaps({1: 7, 2: 4}, [Dot(1, 3)]))
    {1: 2, 2: 4, -1: 7}
    """
    if max(context, default=0) < _GAP:
        return context  # the usual case

    seen = dict(without_gaps(context))
    for actor, counter in gaps(context):
        seen.setdefault(-actor, context[actor])
        seen[actor] = min(seen[actor], counter - 1)
    return {actor: counter for actor, counter in seen.items() if counter}


def vector_part(context: Context) -> Context:
    """Return a context without its single writes."""
    return {actor: counter for actor, counter in context.items() if actor > 0}


def as_single_writes(context: Context) -> Context:
    """Return the dotted context that names only the last write of each actor."""
    return {-abs(actor): counter for actor, counter in context.items()}


def descends(later: Context, earlier: Context) -> bool:
    """Return whether `later` covers everything that `earlier` does. Both are vectors without dots.

    >>> descends({1: 3, 2: 1}, {1: 2}), descends({1: 2}, {1: 3})
    (True, False)
    """
    for actor, counter in earlier.items():  # noqa: SIM110 -- a generator costs more than the few actors of a key
        if later.get(actor, 0) < counter:
            return False
    return True


def includes(later: Context, earlier: Context) -> bool:
    """Return whether `later` covers everything that `earlier` does. Both may be dotted, but have no gaps.

    >>> includes({1: 3, -1: 7}, {1: 3}), includes({1: 7}, {1: 3, -1: 7}), includes({1: 3, -1: 7}, {1: 7})
    (True, True, False)
    """
    return all(
        later.get(actor, 0) >= counter if actor > 0 else covers(later, Dot(-actor, counter))
        for actor, counter in earlier.items()
    )


def joined(one: Context, other: Context) -> Context:
    """Return the vector that covers both contexts; the single writes of a dotted `other` are left out.

    >>> joined({1: 3, 2: 1}, {1: 2, 3: 5, -3: 9})
    {1: 3, 2: 1, 3: 5}
    """
    both = dict(one)
    for actor, counter in other.items():
        if counter > both.get(actor, 0) and actor > 0:
            both[actor] = counter
    return both


def lacks_named_write(known: Versions, context: Context) -> bool:
    """Return whether a dotted context names a single write that the replica has not received.

    >>> lacks_named_write(Versions({1: 5}), {1: 3, -1: 7}), lacks_named_write(Versions({1: 5}), {1: 7})
    (True, False)
    """
    return any(known.context.get(dot.actor, 0) < dot.counter for dot in single_writes(context))


def context_before(versions: Versions, timestamp: int) -> Context:
    """Return the context of a key without its siblings from this timestamp on.

    >>> context_before(Versions({1: 7, 2: 4}, (Sibling(1, 7, 10, b"old"), Sibling(2, 4, 30, b"new"))), 20)
    {1: 7, 2: 3}
    """
    seen = dict(versions.context)
    for each in versions.siblings:
        if each.timestamp >= timestamp:
            _stop_before(seen, each)
    return {actor: counter for actor, counter in seen.items() if counter > 0}


# ── last writer wins ──────────────────────────────────────────────────────────────────────────────────────────────────
def write_order(sibling: Sibling) -> tuple[int, int, int]:
    """Sort key of last-writer-wins: the largest is the newest."""
    return (sibling.timestamp, sibling.actor, sibling.counter)


def newest_only(versions: Versions) -> Versions:
    """Apply last-writer-wins: keep the sibling with the largest timestamp (then dot). The others count as replaced.

    If this is done after every merge, nothing else may replace values: writes must be added without the context of
    their client. Otherwise a write could replace, by its context, a sibling with a larger timestamp than its own, and
    then lose to a third value that had lost to that sibling. Merging such a circle leaves no value.
    """
    if len(versions.siblings) <= 1:
        return versions
    return Versions(versions.context, (max(versions.siblings, key=write_order),))


# ── expiry ────────────────────────────────────────────────────────────────────────────────────────────────────────────


class PartlyExpiring(Versions, frozen=True):
    """What a reader gets of a CRDT or a merged value whose parts expire at different times. It is never stored."""

    first_expiry: int = 0
    last_expiry: int = 0
    """0: a part never expires."""
    shown: Context | None = None
    """The `context_for_reader` of the parts, if one of them is hidden."""


def fully_expired_at(versions: Versions) -> Millis | None:
    """Return the wall clock time from which on a reader finds no value.

    It is 0 if only tombstones are left, and None if a value stays.

    >>> fully_expired_at(Versions({1: 2}, (Sibling(1, 1, 0, None), Sibling(1, 2, 0, b"v", expires=9))))
    9
    """
    last = 0
    for sibling in without_overwritten(versions.siblings):
        if sibling.value is not None:
            if not sibling.expires:
                return None
            last = max(last, sibling.expires)
    return Millis(last)


def without_expired(versions: Versions, wall: Millis) -> Versions:
    """Return the versions without the siblings that have expired by that instant, as if a write had replaced them."""
    if not any(each.has_expired(wall) for each in versions.siblings):
        return versions
    return Versions(versions.context, tuple(each for each in versions.siblings if not each.has_expired(wall)))


def expired_as_tombstones(versions: Versions, wall: int) -> Versions:
    """Return the versions without the content of expired siblings. A renewal carries its value, and brings it back."""
    siblings = (
        msgspec.structs.replace(each, value=None) if each.has_expired(wall) else each for each in versions.siblings
    )
    return Versions(versions.context, tuple(siblings))


def context_for_reader(versions: Versions) -> Context:
    """Return the context without the tombstones of expired values, which another replica may have renewed.

    >>> context_for_reader(Versions({1: 7}, (Sibling(1, 5, 0, None, expires=9), Sibling(1, 7, 0, b"v"))))
    {1: 4, -1: 7}
    """
    if isinstance(versions, PartlyExpiring):
        return versions.shown or versions.context

    hidden = {each.dot for each in versions.siblings if each.value is None and each.expires}
    if not hidden:
        return versions.context  # the usual case

    shown = [each.dot for each in versions.siblings if each.dot not in hidden]
    seen = dict(versions.context)
    for dot in sorted(hidden, reverse=True):
        later = [each for each in shown if each.actor == dot.actor and each.counter > dot.counter]
        if len(later) > 1:  # a context names only one write of an actor singly
            seen = with_gaps(seen, [dot])
            continue
        seen[dot.actor] = dot.counter - 1
        if later:
            seen = with_single_write(seen, later[0])
    return {actor: counter for actor, counter in seen.items() if counter > 0}
