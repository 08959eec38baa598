"""Transactions on the states of three partitions are serializable, with messages in any order, lost or repeated, with
lost coordinators, and with flushes and crashes anywhere.
"""

from typing import NamedTuple

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule
from msgspec.structs import replace

from kvstore.core.errors import DeadlineExceeded
from kvstore.core.ids import Index, Term
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Command, EntryPayload, Kind, PutBatch, Result, encode
from kvstore.data_model.log_entries import Entry
from kvstore.node.storage.client_table import WINDOW_TIMESTAMPS
from kvstore.transactions.coordinator import Coordinator, LogRequest, Phase
from kvstore.transactions.locks import TransactionId
from kvstore.transactions.messages import (
    Check,
    CommitRequest,
    Decision,
    DecisionForgotten,
    DecisionQuery,
    LogBatch,
    PrepareRequest,
    RangeCheck,
    decode_logged,
    digest_of,
    latest_earlier_timestamp,
)
from tests.support.node.crashing_state import Replica

CLIENT, OTHER = 7, 8
KEYS = [b"a", b"b", b"c"]
"""Each partition has these."""
HISTORY = (255, 3_600)
UNANSWERED = DeadlineExceeded("nobody has answered")

Place = tuple[int, bytes]
"""Group and key."""


class Partition:
    """A log, and a replica that has applied all of it."""

    def __init__(self, group: int) -> None:
        self.timestamp = 20 * WINDOW_TIMESTAMPS + group  # so clocks are apart
        self.log: list[Entry] = []
        self.replica = Replica(HISTORY, level=1 + group % 2)

    def put(self, batch: LogBatch) -> Result | None:
        """An entry with the batch, and its answer; None: it has to wait for a transaction that is prepared."""
        state = self.replica.state
        if isinstance(batch, Decision) and (prepared := state.open.locks.prepared.get(_id(batch))) is not None:
            writes = [replace(command, sequence=place) for place, command in enumerate(prepared.writes)]
            batch = replace(batch, commands=writes if batch.committed else [])
        first = max(self.timestamp, latest_earlier_timestamp(batch)) + 1
        self.timestamp = first + len(batch)
        self.log.append(Entry(Term(1), Index(len(self.log) + 1), encode(EntryPayload(first, [encode(batch)]))))
        (answers,) = self.replica.apply(self.log[-1])
        return None if answers is None else Result(*next(iter(answers)))

    def restart(self, *, survives: bool) -> None:
        """From what is on disk; the log has the rest."""
        self.replica.crash(survives=survives)
        for entry in self.log[self.replica.state.applied.index :]:
            self.replica.apply(entry)


def _id(batch: Decision | PrepareRequest) -> TransactionId:
    return TransactionId(batch.client, batch.sequence)


class ClientTransaction(NamedTuple):
    """A transaction as its client sees it."""

    reads: dict[Place, bytes | None]
    range_of: int | None
    """Of this partition it has read everything."""
    writes: dict[Place, bytes | None]


class Message(NamedTuple):
    """A request in flight to a log, with its coordinator, which may be gone, and the phase of that."""

    request: LogRequest
    coordinator: Coordinator | None
    phase: Phase | None

    @property
    def transaction(self) -> TransactionId:
        branch = decode_logged(self.request.batch)
        assert isinstance(branch, PrepareRequest)
        return _id(branch)


class TransactionMachine(RuleBasedStateMachine):
    """See the module."""

    @initialize()
    def begin(self) -> None:
        self.partitions = {group: Partition(group) for group in (1, 2, 3)}
        self.wanted: dict[TransactionId, ClientTransaction] = {}
        self.happened: dict[TransactionId, int] = {}
        """At which timestamp."""
        self.refused: set[TransactionId] = set()
        self.messages: list[Message] = []
        self.asked: list[tuple[int, CommitRequest]] = []
        """For each coordinator: its primary and its transaction."""

    # ── clients ──

    @rule(places=st.dictionaries(st.tuples(st.sampled_from([1, 2, 3]), st.sampled_from(KEYS)),
                                 st.sampled_from(["read", "put", "put", "delete", "both"]), min_size=1, max_size=5),
          range_of=st.sampled_from([None, None, 1, 2]))  # fmt: skip
    def commit(self, places: dict[Place, str], range_of: int | None) -> None:
        """A client has read and commits; other clients may write before the commit is validated."""
        me = TransactionId(CLIENT, len(self.wanted) + 1)
        reads = {place: self.read(place) for place, does in places.items() if does in ("read", "both")}
        writes = {
            place: None if does == "delete" else b"%d" % me.sequence for place, does in places.items() if does != "read"
        }
        self.wanted[me] = ClientTransaction({place: value for place, (_, value) in reads.items()}, range_of, writes)
        groups = sorted({group for group, _ in places} | ({range_of} if range_of else set()))
        branches = {
            group: self._branch(me, group, {p: timestamp for p, (timestamp, _) in reads.items()}) for group in groups
        }
        if len(branches) == 1:
            self.messages.append(Message(LogRequest(groups[0], encode(branches[groups[0]])), None, None))
            return
        parts = [(group, encode(branch)) for group, branch in branches.items()]
        self.asked.append((groups[0], CommitRequest(me.client, 0, me.sequence, parts)))
        self.ask_again(-1)

    @rule(which=st.integers(0, 50))
    def ask_again(self, which: int) -> None:
        """Start another coordinator, while the first may still be running."""
        if self.asked:
            coordinator = Coordinator.of(*self.asked[which % len(self.asked)])
            self._send(coordinator, coordinator.begin())

    def _branch(self, me: TransactionId, partition_id: int, timestamps: dict[Place, int]) -> PrepareRequest:
        wanted, ranges = self.wanted[me], []
        if wanted.range_of == partition_id:
            rows = [
                (key, found[0]) for key in KEYS if (found := self.partitions[partition_id].replica.state.rows.read(key))
            ]
            wanted.reads.update({(partition_id, key): self.read((partition_id, key))[1] for key in KEYS})
            ranges.append(RangeCheck(b"", b"", digest_of(rows)))
        commands = [
            Command(0, int(Kind.DELETE if value is None else Kind.PUT), key, value or b"")
            for (of, key), value in wanted.writes.items()
            if of == partition_id
        ]
        checks = [Check(key, timestamp) for (of, key), timestamp in timestamps.items() if of == partition_id]
        return PrepareRequest(me.client, 0, me.sequence, 0, checks, ranges, commands)

    def read(self, place: Place) -> tuple[int, bytes | None]:
        """Of what is prepared, readers see nothing."""
        row = self.partitions[place[0]].replica.state.rows.read(place[1])
        return (row[0], row[1]) if row is not None else (0, None)

    @rule(group=st.sampled_from([1, 2, 3]), key=st.sampled_from(KEYS))
    def write_without_a_transaction(self, group: int, key: bytes) -> None:
        me = TransactionId(OTHER, len(self.wanted) + 1)
        result = self.partitions[group].put(PutBatch(OTHER, 0, me.sequence, [key], [b"plain %d" % me.sequence]))
        if result is not None:
            self.wanted[me] = ClientTransaction({}, None, {(group, key): b"plain %d" % me.sequence})
            self.happened[me] = result.timestamp

    # ── messages ──

    def _send(self, coordinator: Coordinator, asks: list[LogRequest]) -> None:
        self.messages += [Message(request, coordinator, coordinator.phase) for request in asks]

    @rule(
        which=st.integers(0, 50),
        fault_drawn=st.sampled_from(["received", "received", "received", "received", "reply lost", "given up"]),
    )
    def deliver(self, which: int, fault_drawn: str) -> None:
        """`unheard`: it is applied, and will be sent again. `given up`: the same, but no coordinator waits."""
        if not self.messages:
            return
        message = self.messages.pop(which % len(self.messages))
        result = self.partitions[message.request.partition_id].put(decode_logged(message.request.batch))
        coordinator = message.coordinator
        if result is None or fault_drawn != "received":
            self.messages.append(message)
        if coordinator is None:
            if result is not None:
                self._on_result(message.transaction, result)
        elif fault_drawn == "given up" and coordinator.phase is message.phase:
            self._send(coordinator, coordinator.give_up(UNANSWERED))
        elif fault_drawn == "received" and result is not None and message.phase is not None:
            self._send(coordinator, coordinator.on_answer(message.request.partition_id, result, message.phase))
            self._look_at(coordinator)

    def _on_result(self, me: TransactionId, result: Result) -> None:
        if result.status == Status.WRITTEN:
            assert self.happened.setdefault(me, result.timestamp) == result.timestamp, "it happened twice"
            assert me not in self.refused, "it was reported as aborted"
        else:
            self.refused.add(me)
            assert me not in self.happened, "it was reported as committed"

    def _look_at(self, coordinator: Coordinator) -> None:
        if coordinator.is_decided:
            status = Status.WRITTEN if coordinator.committed else Status.ABORTED
            self._on_result(coordinator.id, Result(int(status), coordinator.committed))
        if coordinator.phase is Phase.DONE and coordinator.committed:
            self.partitions[coordinator.primary].put(DecisionForgotten([tuple(coordinator.id)]))

    # ── trouble ──

    @rule(group=st.sampled_from([1, 2, 3]), steps=st.integers(0, 12), crashes=st.booleans(), survives=st.booleans())
    def flush(self, group: int, steps: int, crashes: bool, survives: bool) -> None:
        for _ in range(steps):
            self.partitions[group].replica.continue_flush(2)
        if crashes:
            self.partitions[group].restart(survives=survives)

    @rule(which=st.integers(0, 50))
    def lose_a_coordinator(self, which: int) -> None:
        """Remove a coordinator with all its requests."""
        lost = [message.coordinator for message in self.messages if message.coordinator is not None]
        if lost:
            gone = lost[which % len(lost)]
            self.messages = [message for message in self.messages if message.coordinator is not gone]

    @rule(group=st.sampled_from([1, 2, 3]))
    def look_after_open_transactions(self, group: int) -> None:
        """As in leaders: participants query the primary, and the primary notifies participants."""
        open_here = self.partitions[group].replica.state.open
        for prepared in list(open_here.locks.prepared.values()):
            ended = self.partitions[prepared.primary].put(DecisionQuery(*prepared.id))
            assert ended is not None
            committed = ended.timestamp if ended.status == Status.WRITTEN else 0
            self._on_result(prepared.id, ended)
            self.partitions[group].put(Decision(*prepared.id, committed))
        for decided in list(open_here.decided.values()):
            coordinator = Coordinator.resume(decided.id, group, decided.committed, decided.participants)
            self._send(coordinator, coordinator.notify())
            self._look_at(coordinator)

    # ── what must hold ──

    def teardown(self) -> None:
        """Everything ends, and is as if each transaction had happened alone, at its timestamp."""
        if not hasattr(self, "partitions"):
            return
        for _ in range(3):
            for group in self.partitions:
                self.look_after_open_transactions(group)
            while self.messages:
                self.deliver(0, "received")
        for partition in self.partitions.values():
            assert not partition.replica.state.open
            partition.restart(survives=True)
            assert not partition.replica.state.open
        there: dict[Place, bytes | None] = {(partition, key): None for partition in self.partitions for key in KEYS}
        timestamps = sorted((timestamp, me) for me, timestamp in self.happened.items())
        for place, (timestamp, me) in enumerate(timestamps, 1):
            wanted = self.wanted[me]
            assert {place: there[place] for place in wanted.reads} == wanted.reads, f"{me} has read what was not there"
            there.update(wanted.writes)
            if place < len(timestamps) and timestamps[place][0] == timestamp:
                continue  # the clock of another partition was the same: they have no key in common
            for (group, key), value in there.items():
                row = self.partitions[group].replica.state.rows.read_at(key, timestamp)
                assert (row[1] if row else None) == value, f"{key!r} in {group} right after {me}"
        assert {place: self.read(place)[1] for place in there} == there


TestTransactions = TransactionMachine.TestCase
TestTransactions.settings = settings(max_examples=100, stateful_step_count=50)
