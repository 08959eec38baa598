"""Messages between the replicas of a partition, and the conditions for sending them.

Records travel as (key, versions). `versions` are the bytes of `kvstore.clocks.encoding.encode`, encoded once by the
replica that merged them; empty if the sender has no record of the key. Every request has an `id` that its sender never
uses twice in one incarnation; the response repeats it. Messages with records carry a `gc_epoch`, the last round of
tombstone collection in which their sender had voted. By it the receiver recognises records that may be older than a
removed tombstone (`tombstone_gc.py`).
"""

import msgspec

from kvstore.core.ids import NodeId
from kvstore.replication.copied_operations import OperationRun

Record = tuple[bytes, bytes]


class Superseded(msgspec.Struct, frozen=True, gc=False):
    """What the records of a `Store` replaced. Used only if each record is its predecessor plus new client writes."""

    digests: list[int]
    """Digest of the sender's previous record of each key (`partitioning.hashing.record_digest`)."""
    runs: list[OperationRun]
    """The operations of the new writes."""
    has_siblings: bool = False
    """Whether a record has several siblings."""


class Store(msgspec.Struct, frozen=True, gc=False):
    """Request to merge these records, and to respond when they are on disk.

    Sent by the coordinator of a write after it has merged the write itself, by a read that repairs, and by nodes that
    return hints. `owner`: if not empty, store the records as hints for that node. With `replaced`, a replica that had
    the same previous records need not merge them one by one.
    """

    id: int
    records: list[Record]
    owner: NodeId = NodeId("")
    gc_epoch: int = msgspec.field(default=0, name="tag")
    replaced: Superseded | None = None


class Stored(msgspec.Struct, frozen=True, gc=False):
    """All records of that Store are merged and on the sender's disk."""

    id: int
    is_idle: bool = False
    """Whether the sender serves no clients (`replication/spare_replicas.py`)."""


class NotStored(msgspec.Struct, frozen=True, gc=False):
    """The sender rejected the records of that Store, which were hints. `why` is the reason."""

    id: int
    why: str


class Fetch(msgspec.Struct, frozen=True, gc=False):
    """Request for the records of these keys, or only for their digests.

    `is_repair`: the requester's own rows are damaged. A replica whose rows are damaged as well responds that it has
    nothing: otherwise both would wait for each other forever.
    """

    id: int
    keys: list[bytes]
    digests: bool = False
    is_repair: bool = False


class Fetched(msgspec.Struct, frozen=True, gc=False):
    """Records or digests, in the order of the keys; only as many as fit into one message.

    `recovering`: the sender has lost its disk and is not rebuilt yet, so the response counts for no quorum.
    """

    id: int
    answers: list[bytes]
    recovering: bool = False
    gc_epoch: int = msgspec.field(default=0, name="tag")


class FetchPage(msgspec.Struct, frozen=True, gc=False):
    """Request for the records from `start` to before `end` (empty: no end).

    The response has at most `limit` records and ends when `bytes_max` bytes are reached. `is_repair`: as in `Fetch`.
    """

    id: int
    start: bytes
    end: bytes
    limit: int
    bytes_max: int
    is_repair: bool = False
    run_end: bytes = b""
    run_digest: int = 0
    """The sender's `DeletedRun` from `start` on, if any. A receiver with the same one begins its page behind it."""
    index: bytes = b""
    """The `entries` of a `PageRequested`."""
    summary_digest: bytes = b""
    """With a merge function, the digest of the sender's summary. A receiver with another one sends its summary."""


class PageFetched(msgspec.Struct, frozen=True, gc=False):
    """Records in key order. They are complete up to before the key `upto`; empty: to the end of the range."""

    id: int
    records: list[Record]
    upto: bytes
    recovering: bool = False
    gc_epoch: int = msgspec.field(default=0, name="tag")
    skips_run: bool = False
    """Whether the page begins behind the run of tombstones in the request."""
    refusal: str = ""
    """Why the replica cannot keep the index of the request."""
    summary: list[bytes] = []
    """The cells of its `Summary`, if that differs from the requester's."""


class FetchOperations(msgspec.Struct, frozen=True, gc=False):
    """A new or rebuilt replica's request for the operations recorded below the timestamp `bound`, from `start` on.

    With `bound` 0 it asks only for a bound (`operation_copy.py`).
    """

    id: int
    bound: int
    start: bytes
    page_factor: int = 0
    """The answer may be as large as this many usual pages (`transit.next_page_factor`); 0 counts as 1."""


class OperationsFetched(msgspec.Struct, frozen=True, gc=False):
    """Operations, and where the next request starts (empty: there are no more).

    `timestamp` is the bound; the sender's `actor` changes when it restarts.
    """

    id: int
    runs: list[OperationRun]
    upto: bytes
    timestamp: int = msgspec.field(name="stamp")
    actor: int


# ── anti-entropy: anti_entropy/merkle_exchange.py sends the requests, anti_entropy/responder.py the responses ─────────


class CompareTrees(msgspec.Struct, frozen=True, gc=False):
    """First request of an exchange: the size (`bits`) and the root of the sender's tree."""

    id: int
    bits: int
    root: int


class TreesCompared(msgspec.Struct, frozen=True, gc=False):
    """Whether the roots are equal; if not, the hashes of the first level below the root.

    `busy`: the sender takes part in another exchange; try again later. There are no hashes then, nor if the trees have
    different `bits`. `recovering`: the sender has lost its disk, so being equal to it proves nothing.
    """

    id: int
    bits: int
    equal: bool = False
    busy: bool = False
    recovering: bool = False
    hashes: list[int] = []


class FetchHashes(msgspec.Struct, frozen=True, gc=False):
    """Request for the hashes at depth `below` under these nodes at `depth`; for their own if the depths are equal."""

    id: int
    depth: int
    nodes: list[int]
    below: int


class HashesFetched(msgspec.Struct, frozen=True, gc=False):
    """The hashes, grouped by parent node."""

    id: int
    hashes: list[int]


class ListLeaves(msgspec.Struct, frozen=True, gc=False):
    """Request for the keys from `start` on in these leaves (empty: in all). At most `limit` keys are inspected."""

    id: int
    leaves: list[int]
    start: bytes
    limit: int


class LeavesListed(msgspec.Struct, frozen=True, gc=False):
    """Keys in order, with their digests. They are complete up to before the key `upto`; empty: to the end."""

    id: int
    keys: list[bytes]
    digests: list[int]
    upto: bytes


class Pull(msgspec.Struct, frozen=True, gc=False):
    """Request for the records of these keys, except where the receiver's digest equals the given one.

    `young`: also return records that were written moments ago and are probably on their way to the requester.
    """

    id: int
    keys: list[bytes]
    digests: list[int]
    young: bool = False


class Pulled(msgspec.Struct, frozen=True, gc=False):
    """Records of the first of these keys, as many as fit, at least one. Empty: nothing that the requester lacks."""

    id: int
    records: list[bytes]
    gc_epoch: int = msgspec.field(default=0, name="tag")


class Repair(msgspec.Struct, frozen=True, gc=False):
    """Records that the receiver seems to lack, to be merged. Unlike `Store`, the sender does not rely on an fsync."""

    id: int
    records: list[Record]
    gc_epoch: int = msgspec.field(default=0, name="tag")


class Repaired(msgspec.Struct, frozen=True, gc=False):
    """The records are merged; `changed` is the number of them that changed something."""

    id: int
    changed: int


Question = CompareTrees | FetchHashes | ListLeaves | Pull | Repair
Answer = TreesCompared | HashesFetched | LeavesListed | Pulled | Repaired
Exchange = Question | Answer
"""Messages of an anti-entropy exchange."""

# ── garbage collection of tombstones: tombstone_gc.py ─────────────────────────────────────────────────────────────────


class Propose(msgspec.Struct, frozen=True, gc=False):
    """Request for a vote: are these tombstones, with these digests, all that the receiver has of the keys, too?

    The collector sends it once its own vote is on disk. Without keys it is no request for a vote and may come from any
    replica: records that the receiver sent were too old, so it must skip to this round.
    """

    id: int
    round: int
    keys: list[bytes]
    digests: list[bytes]


class Voted(msgspec.Struct, frozen=True, gc=False):
    """A vote, which is on the sender's disk. `agreed`: indexes of the keys of which it has just that tombstone.

    `why`: the reason if the sender can agree to nothing. `round`: the latest round that the sender voted in; if it is
    not the requested one, the request came too late.
    """

    id: int
    round: int
    agreed: list[int]
    why: str = ""


class Collect(msgspec.Struct, frozen=True, gc=False):
    """All replicas agreed: remove these keys, except those whose records have changed since."""

    round: int
    keys: list[bytes]
    digests: list[bytes]


class Collected(msgspec.Struct, frozen=True, gc=False):
    """The sender has completed that round, and this is on its disk."""

    round: int


class GcFloorRequest(msgspec.Struct, frozen=True, gc=False):
    """Request of a replica that lost its disk: records with a GC epoch below which round must it reject?"""

    id: int


class GcFloorReply(msgspec.Struct, frozen=True, gc=False):
    """The answer to `GcFloorRequest`. From now on the collector counts no earlier vote of the requester."""

    id: int
    round: int


Collection = Propose | Voted | Collect | Collected | GcFloorRequest | GcFloorReply

Copying = FetchPage | PageFetched | FetchOperations | OperationsFetched
Message = Store | Stored | NotStored | Fetch | Fetched | Copying | Exchange | Collection
