"""Messages of a Raft group and what each of them guarantees.

Instants (`sent_at`, `at`, `echo`) are milliseconds of one node's monotonic clock. They are never compared with another
node's clock: `sent_at` is the leader's and comes back in the reply; `at` is the follower's and comes back as `echo`.
Entries of one message are consecutive: the first follows `previous`, so the wire needs only terms and payloads.
"""

import msgspec

from kvstore.core.ids import Index, Millis, Term
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition

ROLLING_CURSOR = b"\xffr"
"""Begins the cursors of a snapshot whose last included entry advances while it is sent. Each is used for only one chunk
of a group.
"""


class VoteRequest(msgspec.Struct, frozen=True, gc=False):
    """A candidate requests a vote; a voter grants at most one per term.

    The candidate's own vote is on its disk before the request leaves. `pre`: a pre-vote for the election of `term`,
    which changes no state. `transfer`: the leader itself asked for this election, so a recent message from it is no
    reason to refuse.
    """

    term: Term
    log_end: LogPosition
    pre: bool = False
    transfer: bool = False


class VoteReply(msgspec.Struct, frozen=True, gc=False):
    """The answer to a VoteRequest. A granted vote (not `pre`) is on disk before it leaves.

    `term` is the voter's, except in a granted pre-vote: there it is the term that was asked about.
    """

    term: Term
    granted: bool
    pre: bool = False


class AppendRequest(msgspec.Struct, frozen=True, gc=False):
    """The leader of `term` sends the entries after `previous`; everything up to `commit` is committed.

    `echo` is the latest `at` that the leader has from this follower, given only while it holds its lease: `commit`
    covers everything that was committed before that instant of the follower's clock.
    """

    term: Term
    previous: LogPosition
    entries: tuple[Entry, ...]
    commit: Index
    sent_at: Millis
    echo: Millis | None = None
    checksum: int = 0
    """In a probe: the checksum of the last payload up to `previous` (`contradiction.py`); 0: none."""


class AppendReply(msgspec.Struct, frozen=True, gc=False):
    """Accepted: the follower's log equals the leader's up to `match`, on disk. Rejected: it lacks the entry `previous`.

    `rejected` is the index of that `previous` (0: accepted); `hint` is then the follower's last entry that may still be
    in the leader's log, and `match` is how far they are equal, on disk or not. `recovering`: the follower lost its disk
    and must not be counted. `needs_snapshot`: its state is damaged, and it needs a snapshot of at least this index
    although the logs match.
    """

    term: Term
    match: Index
    sent_at: Millis
    at: Millis
    rejected: Index = Index(0)
    hint: LogPosition = LOG_START
    recovering: bool = False
    needs_snapshot: Index | None = None


class Heartbeat(msgspec.Struct, frozen=True, gc=False):
    """The leader of `term` is alive.

    `sent`: the last entry sent to this follower. `context`: the latest read round to confirm.

    `quiesce`: the group is idle and all logs are equal; a follower that agrees stops its election timer until there is
    a new event.

    `is_for_round`: it is sent only for its read round, so `RoundConfirmed` suffices as the reply. A follower may still
    handle it like any other heartbeat.
    """

    term: Term
    commit: Index
    sent: Index
    sent_at: Millis
    context: int = 0
    quiesce: bool = False
    echo: Millis | None = None
    is_for_round: bool = False


class RoundConfirmed(msgspec.Struct, frozen=True, gc=False):
    """The sender had not voted in any term above `term` when it received the heartbeat of this read round.

    It is not recovering from a lost disk. Unlike a HeartbeatReply, this promises no lease.
    """

    term: Term
    round: int


class HeartbeatReply(msgspec.Struct, frozen=True, gc=False):
    """When this was sent, the follower had not voted in any term above `term`.

    Its log equals the leader's up to `received`, of which `persisted` is on disk; `missing`: `received` falls short of
    what the leader had sent. `quiesced`: the follower stopped its election timer. Others as in AppendReply.
    """

    term: Term
    sent_at: Millis
    at: Millis
    context: int
    received: Index
    persisted: Index
    commit: Index
    missing: bool = False
    quiesced: bool = False
    recovering: bool = False
    needs_snapshot: Index | None = None
    lease_ms: int = 0
    """The longest lease that the follower's settings allow."""


class TimeoutNow(msgspec.Struct, frozen=True, gc=False):
    """The leader of `term` transfers its leadership: campaign at once. It has no lease for the rest of this term."""

    term: Term


class Landmark(msgspec.Struct, frozen=True, gc=False):
    """An entry at the beginning of a term, by which two logs can be compared after one has compacted it."""

    position: LogPosition
    checksum: int


class SnapshotChunk(msgspec.Struct, frozen=True, gc=False):
    """A chunk of the state as of `last_included`. An empty `cursor` begins a snapshot; `done` marks the last chunk.

    `configuration` is the payload of the last configuration up to `last_included`; empty if the members have never
    changed. `is_on_quorum`: a quorum without the receiver is up, has a state, and has reached `last_included`.
    """

    term: Term
    last_included: LogPosition = msgspec.field(name="mark")
    cursor: bytes
    data: bytes
    next_cursor: bytes
    done: bool
    sent_at: Millis
    configuration: bytes = b""
    is_on_quorum: bool = False
    landmarks: list[Landmark] = []
    """In the first chunk: those of the leader's log (`contradiction.py`)."""


class SnapshotReply(msgspec.Struct, frozen=True, gc=False):
    """The snapshot `last_included` is on disk before `cursor`; continue there. `done`: no more of it is needed."""

    term: Term
    last_included: LogPosition = msgspec.field(name="mark")
    cursor: bytes
    done: bool
    sent_at: Millis
    at: Millis
    recovering: bool = False


class TermQuery(msgspec.Struct, frozen=True, gc=False):
    """A replica that lost its disk asks for the receiver's term. `nonce` identifies this loss."""

    nonce: int


class TermReply(msgspec.Struct, frozen=True, gc=False):
    """The sender has `term` on disk and requested votes in no later one."""

    term: Term
    nonce: int


class RecoveryQuery(msgspec.Struct, frozen=True, gc=False):
    """A replica that lost its disk asks the leader for the index that it must reach before it may vote again."""

    term: Term
    nonce: int


class RecoveryReply(msgspec.Struct, frozen=True, gc=False):
    """A majority without the receiver confirmed, after the query, that the sender leads `term`; everything up to
    `commit` is committed.
    """

    term: Term
    nonce: int
    commit: Index


Message = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | RoundConfirmed
    | TimeoutNow
    | SnapshotChunk
    | SnapshotReply
    | TermQuery
    | TermReply
    | RecoveryQuery
    | RecoveryReply
)
