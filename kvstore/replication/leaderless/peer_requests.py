"""The passive side of reads and writes: a replica stores and fetches records for their coordinator.

It answers only after its fsync, so that no crash takes back what a quorum has counted.
"""

from kvstore.core.errors import Corruption, InvalidRequest, reason_of
from kvstore.core.ids import Instant, NodeId
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.replication.leaderless.effects import Effects
from kvstore.replication.leaderless.handoff import Hints
from kvstore.replication.leaderless.messages import Fetch, Fetched, FetchPage, NotStored, PageFetched, Store, Stored
from kvstore.replication.leaderless.plain_puts import try_store_unmerged
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.table_scans import RUN_ROWS_MAX, EntryPage, filled_page


def on_store(state: ReplicaState, now: Instant, hints: Hints, sender: NodeId, message: Store, out: Effects) -> None:
    """Merge the records and acknowledge them after fsync.

    If a row of this replica is damaged, the records cannot be merged and are not acknowledged.
    """
    if message.owner not in ("", state.me):
        hints.refused += len(message.records)
        why = f"{state.me} is a replica of these keys itself: it keeps no hints for {message.owner}"
        out.send.append((sender, NotStored(message.id, why)))
        return

    try:
        if not try_store_unmerged(state, message):
            state.merge(message.records)
    except Corruption:
        for key, _ in message.records:
            state.known_or_unknown(key)  # starts the repair of a damaged row
        return

    is_idle = state.settings.defer_ms > 0 and state.idle.is_idle(now.monotonic)
    state.sole_coordinator = sender if is_idle else None
    out.send_after_fsync.append((sender, Stored(message.id, is_idle)))


def on_fetch(state: ReplicaState, sender: NodeId, message: Fetch, out: Effects) -> None:
    read_row = state.table.digest if message.digests else state.table.record
    found = dict.fromkeys(message.keys, b"")  # concurrent reads of a key arrive as one request
    for key in found:
        try:
            found[key] = read_row(key)
        except Corruption:
            state.on_damage(key)

    answers = [found[key] for key in message.keys]
    if state.row_repair.has_damaged(message.keys) and not message.is_repair:
        return  # the requester will ask another replica
    answers = limit_to_message_size(answers)

    # Sent after fsync: what a read has returned must not be lost by all replicas that answered it.
    out.send_after_fsync.append(
        (sender, Fetched(message.id, answers, state.is_recovering, state.gc_epochs.voted_on_disk))
    )


def _has_same_run(state: ReplicaState, message: FetchPage) -> bool:
    rows_max = 2 * RUN_ROWS_MAX  # it may have cached less of the run than the sender
    return state.table.deleted_run(message.start, message.run_end, rows_max) == (message.run_end, message.run_digest)


def _on_fetch_entries(state: ReplicaState, sender: NodeId, message: FetchPage, out: Effects) -> None:
    found, refusal = EntryPage([], b""), ""
    try:
        found = state.table.entry_page(
            message.start, message.end, message.index, message.limit, summarises=bool(message.summary_digest)
        )
    except Corruption:
        return  # the requester will ask another replica
    except InvalidRequest as error:
        refusal = reason_of(error)

    entries, upto, summary = found
    cells = summary.encode() if summary is not None and summary.digest() != message.summary_digest else []
    epoch = state.gc_epochs.voted_on_disk
    page = PageFetched(message.id, entries, upto, state.is_recovering, epoch, refusal=refusal, summary=cells)
    out.send_after_fsync.append((sender, page))


def on_fetch_page(state: ReplicaState, sender: NodeId, message: FetchPage, out: Effects) -> None:
    if message.index:
        _on_fetch_entries(state, sender, message, out)
        return

    table = state.table
    skips_run = message.run_digest != 0 and _has_same_run(state, message)
    start = message.run_end if skips_run else message.start
    try:
        records, upto = table.page(start, message.end, message.limit, message.bytes_max)
        if message.is_repair:
            records, upto = filled_page(table, records, upto, message.end, message.limit, message.bytes_max)
    except Corruption as error:
        key = error.facts.get("key")
        if not isinstance(key, bytes) or not message.is_repair:
            return  # the requester will ask another replica
        state.on_damage(key)
        records = []
        upto = key + b"\0"
        if message.start < key:  # up to the damaged row; the content of that row is unknown
            records, before = table.page(message.start, key, message.limit, message.bytes_max)
            upto = before or upto
    out.send_after_fsync.append(
        (sender, PageFetched(message.id, records, upto, state.is_recovering, state.gc_epochs.voted_on_disk, skips_run))
    )


def reject_old_records(
    state: ReplicaState, sender: NodeId, message: Store | Fetched | PageFetched, out: Effects
) -> None:
    """Reject records that may be older than a removed tombstone. The requester repeats its request."""
    # A fallback node would repeat its hints for ever, so it gets an acknowledgement although they are dropped.
    if isinstance(message, Store) and sender not in state.written_peers and not state.gc_epochs.needs_floor:
        out.send.append((sender, Stored(message.id)))  # their coordinator delivered them before it voted
    state.on_old_records(sender, state.gc_epochs.collected, out)


def limit_to_message_size(answers: list[bytes]) -> list[bytes]:
    """Return the first answers, at least one, that fit into a message. A larger one would end the connection."""
    size = 0
    for count, answer in enumerate(answers):
        size += len(answer)
        if count and size > REQUEST_BYTES_MAX:
            return answers[:count]
    return answers
