"""SessionTracker: tracks what a session has read and written, and adds these requirements to its requests.

A session is part of the mode of its requests (`options.ReadMode`, `WriteMode`), so that they have their own batchers
and batches. The batches call the session when they are encoded and when their replies are decoded.
`clocks.session_token` describes how replicas use the requirements.

In a leaderless keyspace replicas have no common log, therefore the client checks the replies. It rejects a reply that
lacks a version of a key that the session has seen, and reads from more replicas. It stops when a replica has the
version, or when so many replicas have answered that one of them must have had it. In the latter case the version was
removed as a tombstone. While the session remembers all versions it has seen, reads start with one replica, afterwards
with a majority.

A scan that reads a majority may miss a key that was seen on fewer replicas. So the tracker keeps such keys in full, and
not only their hashes, to find those in the range of each page. They are not part of the session's token.

After a split, a new partition has the position of its parent until it has answered itself. A key moves to its new
partition when it is next used: the session has only its hash, which does not tell the partition of a key with a hash
tag.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from kvstore.client.routes.routing import Route
from kvstore.clocks.causality import EMPTY_VERSIONS, Context, Versions, context_for_reader, includes
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.clocks.session_token import LOG, KeyName, SessionState
from kvstore.clocks.short_vectors import TOTAL_KEY, without_omitted
from kvstore.core.errors import KvError, NotReady, QuorumNotMet, QuorumUnreachable
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Kind, Result, TimestampRun
from kvstore.partitioning.hashing import key_hash
from kvstore.partitioning.keyspaces import majority_of
from kvstore.v1 import kv_pb2 as pb

_PUT = int(Kind.PUT)
_WRITTEN = int(Status.WRITTEN)


class Batch(Protocol):
    """What a session uses of a `RequestBatch`."""

    route: Route
    partition_id: PartitionId
    first_required: bytes | None
    last_error: KvError | None
    failed_attempts: int
    timeouts: int


class Writes(Batch, Protocol):
    """What a session uses of a `WriteCall`."""

    keys: list[bytes]
    contexts: dict[int, bytes]
    special_fields: dict[int, tuple[int, int, int, bytes, int]]


class SessionTracker:
    """State of one session. It belongs to the client that created it."""

    def __init__(self, token: str | None = None) -> None:
        """Raise InvalidRequest if `token` is not a valid session token."""
        self.state = SessionState() if token is None else SessionState.parse(token)
        self.batchers: dict[Any, Any] = {}
        """Managed by `batching.Batchers`."""
        self._minority_keys: dict[int, set[bytes]] = {}
        """By partition, the keys with versions that perhaps only a minority of the replicas has."""

    def check(self, timeline: TimelineId) -> None:
        """Raise WrongTimeline if the session is of another cluster, or from before a restore or a recovery."""
        self.state.check(timeline)

    def _position_of(self, batch: Batch) -> Context:
        """Return the position that a replica of the batch's partition must have reached."""
        positions = self.state.positions
        if batch.partition_id in positions:
            return positions[batch.partition_id]
        newest_first = reversed(batch.route.former_partition_ids(batch.partition_id))
        return next((positions[partition_id] for partition_id in newest_first if partition_id in positions), {})

    def _name_of(self, batch: Batch, key: bytes) -> KeyName:
        """Return the name under which a key is stored. What was seen of it before a split is moved there."""
        hashed = key_hash(key)
        route = batch.route
        if route.ancestors:
            for former in route.former_partition_ids(batch.partition_id):
                self.state.move_key(
                    (former, hashed), batch.partition_id, copies_needed=majority_of(route.info.replicas)
                )
        return batch.partition_id, hashed

    def _record(self, batch: Batch, key: bytes, context: Context, copies: int, shown: Context | None = None) -> None:
        """Record that these writes of a key were seen, and that so many replicas have them."""
        name = self._name_of(batch, key)
        majority = majority_of(batch.route.info.replicas)
        self.state.record_key(*name, context, copies, copies_needed=majority, shown=shown)
        if self.state.keys[name].copies < majority:
            self._minority_keys.setdefault(batch.partition_id, set()).add(key)
        elif batch.partition_id in self._minority_keys:
            self._minority_keys[batch.partition_id].discard(key)

    def _minority_keys_in(self, batch: Batch, start: bytes, end: bytes) -> set[bytes]:
        """Return the minority keys of the batch's partition in a range. Those from before a split are moved first."""
        for former in batch.route.former_partition_ids(batch.partition_id):
            for key in self._minority_keys.pop(former, ()):
                self._minority_keys.setdefault(batch.route.partition_id_of(key), set()).add(key)
        return {
            key for key in self._minority_keys.get(batch.partition_id, ()) if start <= key and (not end or key < end)
        }

    # --- requests -----------------------------------------------------------------------------------------------------

    def add_requirements(
        self, batch: Batch, call: pb.Read | pb.Page | pb.History | pb.Write, quorum_min: int = 0
    ) -> None:
        """Add the session's requirements to a call: the log position a replica must have applied, or a quorum."""
        if batch.route.info.mode != "leaderless" or isinstance(call, pb.History):
            if batch.route.info.mode != "leader" or not isinstance(call, pb.Write):
                call.after = encode_context(self._position_of(batch))
                if batch.first_required is None:
                    batch.first_required = call.after
        elif isinstance(call, pb.Write):
            if self.state.keys_evicted and call.acks != pb.ACKS_ALL:
                info = batch.route.info
                call.write_quorum = max(call.write_quorum or info.write_quorum, majority_of(info.replicas))
        else:
            call.read_quorum = self._read_quorum(batch, call, quorum_min)

    def _read_quorum(self, batch: Batch, call: pb.Read | pb.Page, quorum_min: int) -> int:
        """Return the number of replicas to read in a leaderless keyspace.

        It grows with each attempt and then starts again, because some replicas may be down.
        """
        replicas = batch.route.info.replicas
        needs_majority = self.state.keys_evicted or isinstance(call, pb.Page)
        lowest = majority_of(replicas) if needs_majority else 1
        asked = max(call.read_quorum, lowest)

        # The read before a write does with fewer answers. A single failure may be due to its coordinator alone.
        if 0 < quorum_min < asked:
            error = batch.last_error
            if batch.failed_attempts > 1 and isinstance(error, QuorumUnreachable | QuorumNotMet):
                return max(lowest, quorum_min, min(asked, int(error.facts.get("got", 0))))
            if batch.timeouts > 1:
                return max(lowest, quorum_min, asked - (batch.timeouts - 1))
        return asked + batch.failed_attempts % (replicas - asked + 1)

    def add_contexts(self, batch: Writes) -> None:
        """Add contexts to puts that have none, so that they replace the versions which the session has seen."""
        if not batch.route.is_causal:
            return

        for position, key in enumerate(batch.keys):
            known = self.state.keys.get(self._name_of(batch, key))
            if known is None or position in batch.contexts:
                continue

            context = encode_context(known.replaceable)
            if position not in batch.special_fields:
                batch.contexts[position] = context
                continue
            kind, condition, timestamp, given, ttl_ms = batch.special_fields[position]
            if kind == _PUT and not given:
                batch.special_fields[position] = (kind, condition, timestamp, context, ttl_ms)

    # --- replies ------------------------------------------------------------------------------------------------------

    def on_receipt(self, batch: Batch, receipt: pb.Receipt) -> None:
        """Record the log position of the replica that served a request."""
        mode = batch.route.info.mode
        if mode != "leaderless":
            position = {LOG: receipt.index} if mode == "leader" else decode_context(receipt.position)
            self.state.record_position(batch.partition_id, position)
            # The answer may omit actors whose writes all replicas have (`clocks/short_vectors.py`).
            if TOTAL_KEY in position and batch.first_required:
                positions = self.state.positions
                required = decode_context(batch.first_required)
                positions[batch.partition_id] = without_omitted(positions[batch.partition_id], required, position)

    def read(self, batch: Batch, rows: Iterable[tuple[bytes, object]], receipt: pb.Receipt) -> None:
        """Record the versions that were read. Raises NotReady if the session has already seen a newer one."""
        for key, row in self._check_versions(batch, rows, receipt):
            if row.context:
                info = batch.route.info
                copies = receipt.acknowledged if info.mode == "leaderless" else info.replicas
                self._record(batch, key, row.context, copies, batch.route.for_nodes(context_for_reader(row)))
                if row.is_deleted and batch.partition_id in self._minority_keys:  # a page may rightly lack it
                    self._minority_keys[batch.partition_id].discard(key)

    def on_scanned(
        self, batch: Batch, rows: Sequence[tuple[bytes, object]], receipt: pb.Receipt, start: bytes, end: bytes
    ) -> None:
        """Check a page that covers the keys from `start` to before `end` (empty: all). Raises NotReady as `read` does.

        Its versions are not recorded: the caller may not have looked at them yet, so a later put must not replace them.
        """
        absent = self._minority_keys_in(batch, start, end).difference(key for key, _ in rows)
        self._check_versions(batch, [*rows, *((key, EMPTY_VERSIONS) for key in sorted(absent))], receipt)
        # The session has now seen versions that it does not remember, so later reads need a majority.
        if batch.route.info.mode == "leaderless":
            self.state.keys_evicted = True

    def _check_versions(
        self, batch: Batch, rows: Iterable[tuple[bytes, object]], receipt: pb.Receipt
    ) -> list[tuple[bytes, Versions]]:
        """Return the rows with a context; none in keyspaces with a leader.

        Raises NotReady if a row is older than the session has seen.
        """
        info = batch.route.info
        state = self.state
        self.on_receipt(batch, receipt)
        found = [(key, row) for key, row in rows if isinstance(row, Versions)]
        if info.mode != "leaderless":
            return found

        acknowledged = receipt.acknowledged
        for key, row in found:
            name = self._name_of(batch, key)
            seen = state.keys.get(name)
            if seen is None or includes(row.context, seen.context):
                continue
            # The replicas that have answered need not include one that had the write.
            if acknowledged + seen.copies <= info.replicas:
                raise NotReady(
                    f"{acknowledged} of {info.replicas} replicas do not have the writes yet that this session has seen"
                )
            del state.keys[name]  # one of them had it and has removed it since
        return found

    def on_written(self, batch: Writes, answers: list[Result] | TimestampRun, receipt: pb.Receipt) -> None:
        """Record the versions that were written."""
        self.on_receipt(batch, receipt)
        if not batch.route.is_causal:
            return

        info = batch.route.info
        copies = receipt.on_disk if info.mode == "leaderless" else info.replicas
        if isinstance(answers, TimestampRun):
            contexts = list(answers.contexts)
        else:
            contexts = [answer.context if answer.status == _WRITTEN else b"" for answer in answers]

        for key, context in zip(batch.keys, contexts, strict=True):
            seen = decode_context(context) if context else {}
            if seen:
                self._record(batch, key, seen, copies)
            elif context:  # a retried write that was replaced meanwhile, by an unknown version
                self.state.keys_evicted = True
