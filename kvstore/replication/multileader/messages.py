"""Messages between the leaders of a partition, and the conditions for sending them.

A change set has the writes of one leader in one step, and a vector counts the applied writes of each actor
(`change_sets.py`). Vectors are encoded by `clocks.encoding.encode_context`. The peer may be an offline leader, which
is an embedded database that synchronizes a keyspace (`log_shipping.py`).
"""

from typing import Final

import msgspec

from kvstore.replication.multileader.change_sets import Record

UNANNOUNCED_WRITES: Final = 2
"""In place of `Applied.offline_digest`: the sender's vector may lack writes in the log of its older disk. Digests are
odd, so the receiver keeps its tombstones as for an offline leader that it does not know.
"""


class Commits(msgspec.Struct, frozen=True, gc=False):
    """Change sets to apply. All of them are on the sender's disk. `id` counts up during an incarnation of the sender.

    `proof`: the secret which shows that the actor of these writes belongs to the sender (`actors.py`); 0: it has none.
    """

    id: int
    change_sets: list[bytes] = msgspec.field(name="commits")
    proof: int = 0
    is_deferred: bool = False
    """Whether no client waits for them, so that they need no acknowledgement (`deferred_change_sets.py`)."""

    def __repr__(self) -> str:
        return f"Commits(id={self.id}, change_sets={self.change_sets})"  # the proof is secret


class Applied(msgspec.Struct, frozen=True, gc=False):
    """What the sender has applied, all of it on its disk.

    Sent for each `Commits` that is not deferred, whose `id` it repeats, and repeatedly while some leader lacks
    something. `wants_reply`: respond with the same message. `catching_up`: the sender's state is not causally
    consistent yet, see `state_transfer.py`. `actor`: the actor as which the sender writes. `stable`, for an offline
    leader: once it has applied `vector`, it can receive no more writes whose leaders had not applied `stable`.

    Between nodes, the vector that acknowledges change sets may be short (`clocks/short_vectors.py`).
    """

    id: int
    vector: bytes
    wants_reply: bool = False
    catching_up: bool = False
    actor: int = 0
    stable: bytes = b""
    offline_digest: int = 0
    """A digest of the names of the offline leaders that the sender knows; 0: none."""
    progress: int = 0
    """Bytes that the sender's process has applied or fetched (`lagging_peers.py`)."""
    confirmed_until: int = 0
    """With `stable`: `vector` has all writes up to this time (`vector_rounds.py`)."""
    is_idle: bool = False
    """Only in an acknowledgement: whether the sender serves no clients (`replication/spare_replicas.py`)."""
    lost_actor: int = 0
    """The actor of a leader that has just gone down, whose writes the sender asks for (`spare_links.py`); 0: none."""


class Truncated(msgspec.Struct, frozen=True, gc=False):
    """The sender's log does not reach back far enough for the receiver.

    A leader that has not applied this vector must fetch the state.
    """

    vector: bytes


class FetchTree(msgspec.Struct, frozen=True, gc=False):
    """Request for the hashes of the leaves of a Merkle tree over all records (`replication/merkle.py`)."""

    id: int


class TreeFetched(msgspec.Struct, frozen=True, gc=False):
    """The hashes of all leaves, when the sender had applied `vector`. `catching_up`: as in `StateFetched`."""

    id: int
    hashes: list[int]
    vector: bytes
    catching_up: bool = False


class FetchState(msgspec.Struct, frozen=True, gc=False):
    """Request for the records from `start` on: at most `limit`, and not much more than `bytes_max` bytes.

    `leaves`: only keys in these leaves of the tree; empty: all keys. `wants_operations`: it asks for the ids of
    operations instead (`operation_copy.py`).
    """

    id: int
    start: bytes
    limit: int
    bytes_max: int
    leaves: list[int] = []
    wants_operations: bool = False


class StateFetched(msgspec.Struct, frozen=True, gc=False):
    """Records in key order. They are complete up to before the key `upto`; empty: to the end.

    `vector`: what the sender had applied when it read them, all on its disk by now. `catching_up`: the records are not
    causally consistent, but depend on the vector `goal`. Only a leader that is about to
    give up lost writes takes such records. `damaged`: keys in the range whose rows are damaged at the sender.
    """

    id: int
    records: list[Record]
    upto: bytes
    vector: bytes
    catching_up: bool = False
    damaged: list[bytes] = []
    goal: bytes = b""
    collected_timestamp: int = msgspec.field(default=0, name="collected_stamp")
    """The largest timestamp of a tombstone or expired value that these records lack because it was collected."""
    operations: bytes = b""
    """The encoded runs of operations, if these were requested. `upto` is then a position among them."""


Message = Commits | Applied | Truncated | FetchTree | TreeFetched | FetchState | StateFetched
