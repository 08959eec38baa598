"""What a coordinator checks before it executes a write (`writes.py`): its own rows, and the client's context."""

from collections.abc import Sequence

from kvstore.clocks.causality import (
    ACTOR_MAX,
    EMPTY_VERSIONS,
    Context,
    Versions,
    as_single_writes,
    includes,
    lacks_named_write,
)
from kvstore.clocks.encoding import (
    encode,
)
from kvstore.clocks.hybrid_clock import Timestamp
from kvstore.clocks.vector_clocks import TRANSACTION_ACTOR
from kvstore.core.errors import (
    ClockTooFarAhead,
    Corruption,
    InvalidRequest,
    NotReady,
)
from kvstore.core.ids import Instant
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.leaderless.crdt_updates import has_expired, hides_content
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.write_rules import (
    Proposal,
    client_context,
)
from kvstore.transactions.intents import last_commit_of

_DELETE = int(Kind.DELETE)
_EDIT = int(Kind.EDIT)


def known_before(state: ReplicaState, commands: Sequence[Command]) -> list[Versions]:
    """Return the versions of the key of each command. Raise Corruption, before anything is changed.

    A delete without a context does not need a row that no replica has: it empties that row.
    """
    try:
        return [state.table.known(command.key) for command in commands]
    except Corruption:
        repair = state.row_repair
        known = [state.known_or_unknown(command.key) for command in commands]
        lost_keys = sorted({command.key for command in commands if repair.is_lost(state.configuration, command.key)})
        if not lost_keys:
            raise

    repair.check_not_lost(state.configuration, (each.key for each in commands if each.kind != _DELETE or each.context))
    empty = encode(EMPTY_VERSIONS)
    for key in lost_keys:
        repair.on_repaired(key)
        state.store(key, empty, EMPTY_VERSIONS, [])
    state.step_log.log([(key, empty) for key in lost_keys])
    return known


def has_unused_dots(state: ReplicaState, known: Versions) -> bool:
    """Return whether a record covers writes that this replica has yet to make, and so would count them as replaced.

    A wrong context causes that: its coordinator cannot check the counters of other replicas, which may be down.
    """
    return known.context.get(state.actor, 0) > state.counter


def checked_context(state: ReplicaState, now: Instant, key: bytes, data: bytes, known: Versions) -> Context:
    """Like `client_context`, but also refuse a context that adds an impossible actor or a commit in the future.

    All transactions of the key would conflict until the time of that commit.
    """
    context = client_context(state, key, data)
    if any(actor > ACTOR_MAX and actor not in known.context for actor in context):
        raise InvalidRequest("the context names a replica that cannot exist; read the key again", key=key)

    commit = context.get(TRANSACTION_ACTOR)
    if commit and commit > last_commit_of(known):
        try:
            state.clock.check(now.wall, Timestamp(commit))
        except ClockTooFarAhead as error:
            raise InvalidRequest("the context contains a commit in the future; read the key again", key=key) from error
    return context


def keys_to_fetch(state: ReplicaState, now: Instant, proposals: list[Proposal]) -> list[tuple[bytes, Context | None]]:
    """Return the keys whose records this replica must fetch first, with the contexts that name what it lacks."""
    settings = state.settings
    wall = state.clock.expiry_time(now.wall)
    are_all_up = state.down.isdisjoint(state.peers)
    certain = now.wall - state.clock.ahead_ms_max
    missing: list[tuple[bytes, Context | None]] = []
    for command, context, known in proposals:
        # A renewal needs the values that its client has read, and the delete of a counter needs the sums.
        needs_all = command.kind == (_DELETE if settings.merges else _EDIT)
        if settings.merges and (has_expired(known, wall) or (are_all_up and hides_content(known, certain))):
            # With None, the write waits for the records of all replicas that are up.
            missing.append((command.key, None))
        elif needs_all and not includes(known.context, context):
            # `early_writes.py` waits only for writes that are named singly.
            missing.append((command.key, as_single_writes(context)))
        # Where the last writer wins, timestamps decide, so the replaced value need not have arrived.
        elif not (settings.merges or settings.lww) and lacks_named_write(known, context):
            missing.append((command.key, context))
    return missing


def check_has_seen_values(state: ReplicaState, proposals: list[Proposal]) -> None:
    """Raise NotReady if a renewal or the delete of a CRDT would miss what its client has read at another replica."""
    # If all replicas have answered without the updates, these were deleted and their tombstone is collected.
    may_miss_sums = state.settings.merges and not state.down.isdisjoint(state.peers)
    for command, context, known in proposals:
        needs_all = command.kind == _EDIT or (command.kind == _DELETE and may_miss_sums)
        if needs_all and not includes(known.context, context):
            raise NotReady("this replica lacks a value that the client has seen; nothing was written", key=command.key)
