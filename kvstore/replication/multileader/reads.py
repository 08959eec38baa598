"""Client reads: a leader answers from its own records, as soon as these are on its disk.

A client may use what it has read for writes elsewhere. So a read never returns what a crash could still undo: it waits
for the log entries that changed its keys (`local_reads.py`). Mostly there are none.
"""

from kvstore.clocks.encoding import most_siblings
from kvstore.core.errors import Corruption, KvError
from kvstore.core.request_failures import before_any_change
from kvstore.replication.multileader.effects import Effects, PageDone, PageRequested, ReadDone, ReadRequested, Refused
from kvstore.replication.multileader.state import ReplicaState
from kvstore.replication.table_scans import Records


def on_read_requested(state: ReplicaState, request: ReadRequested, out: Effects) -> None:
    try:
        _check_readable(state)
        with before_any_change:
            records = list(map(state.record_for_client, request.keys))
    except KvError as error:
        out.replies.append((request.request_id, Refused(error)))
        return
    state.reads.answer(
        request.request_id, ReadDone(records, most_siblings(records), request.digests), request.keys, out
    )


def on_page_requested(state: ReplicaState, request: PageRequested, out: Effects) -> None:
    try:
        _check_readable(state)
        with before_any_change:
            records, upto = _page_of(state, request)
        state.row_repair.check_range(state, request.start, request.end if request.entries else upto or request.end)
    except KvError as error:
        _note_damage(state, error)
        out.replies.append((request.request_id, Refused(error)))
        return
    page = PageDone(records, upto, request.omit, has_entries=bool(request.entries))
    state.reads.answer_after(state.log.last, request.request_id, page, out)


def _page_of(state: ReplicaState, request: PageRequested) -> tuple[Records, bytes]:
    if request.entries:
        return state.table.entry_page(request.start, request.end, request.entries, request.limit)[:2]
    start = state.table.deleted_run(request.start, request.end).end if request.omit else request.start
    return state.table.page(start, request.end, request.limit, request.bytes_max)


def _check_readable(state: ReplicaState) -> None:
    """Like `check_serving`, but a refused offline leader always serves reads, so that its data can be copied."""
    if not state.is_refused:
        state.check_serving()


def _note_damage(state: ReplicaState, error: KvError) -> None:
    key = error.facts.get("key")
    if isinstance(error, Corruption) and isinstance(key, bytes):
        state.on_damage(key)
