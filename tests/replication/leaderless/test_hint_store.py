"""A fallback node keeps hints on its disk, separately for each owner and within its budget, and returns them."""

from random import Random

import pytest

from kvstore.clocks.causality import Sibling, Versions, merged
from kvstore.clocks.encoding import decode, encode
from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Instant, Millis, NodeId
from kvstore.data_model.log_entries import Entry, LogPosition
from kvstore.replication.events import PeerDown, PeerUp, Persisted, Received, TimePassed
from kvstore.replication.leaderless.hint_store import (
    LOG_TERM,
    SLACK_BYTES,
    HintBudget,
    HintStore,
    HintStoreEffects,
    HintStoreEvent,
)
from kvstore.replication.leaderless.messages import Fetch, NotStored, Store, Stored
from kvstore.replication.leaderless.settings import ExchangeSettings, LeaderlessSettings, Throttle

N1, N2, N3, N4, N9 = (NodeId(name) for name in ("n1", "n2", "n3", "n4", "n9"))


def versions_of(actor: int, counter: int, value: bytes = b"v", timestamp: int = 0) -> bytes:
    return encode(Versions({actor: counter}, (Sibling(actor, counter, timestamp or counter, value, 0, 0),)))


class HintStoreHarness:
    """One hint store with a disk that holds what is synced."""

    def __init__(self, records_max: int = 1_000, bytes_max: int = 64 << 20, keys_per_s: int = 1_000_000) -> None:
        self.budget = HintBudget(records_max, bytes_max)
        self.exchange_settings = ExchangeSettings(keys_per_s=keys_per_s)
        self.settings = LeaderlessSettings(2, batch_records_max=10)
        self.now = 1_000
        self.log: dict[int, Entry] = {}
        self.log_start = 0
        self.start()

    def start(self) -> None:
        self.hint_store = HintStore(
            me=N4, replicas=(N1, N2, N3), up=set(), settings=self.settings, budget=self.budget,
            throttle=Throttle(self.exchange_settings), log_start=Index(self.log_start), rng=Random(7),
        )  # fmt: skip
        for index in sorted(self.log):
            self.hint_store.replay(self.log[index])

    def handle_event(self, event: HintStoreEvent, *, sync: bool = True) -> HintStoreEffects:
        out = self.hint_store.step(Instant(Millis(self.now), Millis(self.now)), event)
        self._execute_effects(out)
        if sync and out.append:
            end = LogPosition(LOG_TERM, out.append[-1].index)
            self._execute_effects(self.hint_store.step(Instant(Millis(self.now), Millis(self.now)), Persisted(end)))
        return out

    def _execute_effects(self, out: HintStoreEffects) -> None:
        self.log.update((entry.index, entry) for entry in out.append)
        if out.compact is not None:
            self.log_start = out.compact
            self.log = {index: entry for index, entry in self.log.items() if index > out.compact}

    def store(self, *keys: bytes, owner: NodeId = N3, counter: int = 1, value: bytes = b"v") -> HintStoreEffects:
        records = [(key, versions_of(5, counter, value)) for key in keys]
        return self.handle_event(Received(N1, Store(77, records, owner)))

    def owner_takes(self, out: HintStoreEffects, owner: NodeId = N3) -> tuple[list[bytes], HintStoreEffects]:
        (store,) = [message for to, message in out.send if to == owner]
        assert isinstance(store, Store) and store.owner == ""
        return [key for key, _ in store.records], self.handle_event(Received(owner, Stored(store.id)))


def test_a_hint_is_acknowledged_when_it_is_in_the_log() -> None:
    out = HintStoreHarness().store(b"k")
    assert len(out.append) == 1 and out.send_after_fsync == [(N1, Stored(77))] and not out.send


def test_hints_are_returned_in_parts_one_after_the_other_and_then_the_store_is_done() -> None:
    harness = HintStoreHarness()
    keys = [b"k%02d" % number for number in range(25)]
    for key in keys:
        harness.store(key)
    out = harness.handle_event(PeerUp(N3))
    returned: list[bytes] = []
    for count in (10, 10, 5):
        assert harness.hint_store.count(N3) == 25 - len(returned) and not harness.hint_store.is_done
        some, out = harness.owner_takes(out)
        assert len(some) == count
        returned += some
    assert returned == keys and harness.hint_store.is_done and harness.budget.returned == 25
    assert harness.hint_store.wake_at is None and not harness.log


def test_records_of_a_key_are_merged_for_each_owner_apart() -> None:
    harness = HintStoreHarness()
    first, second = versions_of(5, 1), versions_of(6, 1, b"w")
    harness.handle_event(Received(N1, Store(1, [(b"k", first)], N3)))
    harness.handle_event(Received(N2, Store(2, [(b"k", second)], N3)))
    harness.handle_event(Received(N2, Store(3, [(b"k", second)], N2)))
    (store,) = [message for _, message in harness.handle_event(PeerUp(N3)).send]
    assert isinstance(store, Store)
    assert store.records == [(b"k", encode(merged(decode(first), decode(second))))]
    assert harness.hint_store.count(N2) == 1


def test_a_repeated_hint_is_acknowledged_and_not_logged() -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    out = harness.store(b"k")
    assert not out.append and out.send_after_fsync == [(N1, Stored(77))]


def test_a_hint_that_changed_in_flight_is_returned_once_more() -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    out = harness.handle_event(PeerUp(N3))
    harness.store(b"k", counter=2)
    _, out = harness.owner_takes(out)
    assert harness.hint_store.count(N3) == 1
    harness.owner_takes(out)
    assert harness.hint_store.is_done


def test_hints_that_got_lost_are_sent_again() -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    harness.handle_event(PeerUp(N3))
    wake_at = harness.hint_store.wake_at
    assert wake_at is not None
    harness.now = wake_at
    assert harness.owner_takes(harness.handle_event(TimePassed()))[0] == [b"k"]
    assert harness.hint_store.is_done


def test_nothing_is_sent_to_an_owner_that_is_down_again() -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    harness.handle_event(PeerUp(N3))
    harness.handle_event(PeerDown(N3))
    harness.now += 10_000
    assert not harness.handle_event(TimePassed()).send and harness.hint_store.wake_at is None
    assert harness.handle_event(PeerUp(N3)).send


def test_hints_return_no_faster_than_the_throttle_allows() -> None:
    harness = HintStoreHarness(keys_per_s=10)
    for number in range(30):
        harness.store(b"k%02d" % number)
    out, began_at = harness.handle_event(PeerUp(N3)), harness.now
    while not harness.hint_store.is_done:
        if out.send:
            _, out = harness.owner_takes(out)
        else:
            assert harness.hint_store.wake_at is not None
            harness.now = harness.hint_store.wake_at
            out = harness.handle_event(TimePassed())
    assert harness.now - began_at >= 2_000, "30 hints, 10 a second, in parts of 10"


def test_hints_over_the_limit_are_refused_and_counted() -> None:
    harness = HintStoreHarness(records_max=2)
    harness.store(b"a", b"b")
    out = harness.store(b"c", b"d", b"e")
    ((to, refusal),) = out.send
    assert to == N1 and isinstance(refusal, NotStored) and not out.append and not out.send_after_fsync
    assert refusal.why == "n4 cannot store more hints for n3: it has 2 already"
    assert harness.budget.dropped == 3 and harness.hint_store.count(N3) == 2
    assert harness.store(b"a", counter=2).send_after_fsync, "what takes the place of a hint fits"
    assert harness.store(b"a", owner=N2).send_after_fsync, "each owner has its own room"


def test_bytes_are_limited_too() -> None:
    harness = HintStoreHarness(bytes_max=10_000)
    assert harness.store(b"a", value=bytes(9_000)).send_after_fsync
    assert isinstance(harness.store(b"b", value=bytes(1_000)).send[0][1], NotStored)


def test_a_full_disk_takes_no_hints() -> None:
    harness = HintStoreHarness()
    harness.budget.disk_full = True
    ((_, refusal),) = harness.store(b"k").send
    assert isinstance(refusal, NotStored) and "its disk is full" in refusal.why


@pytest.mark.parametrize("owner", [N9, N4, NodeId("")])
def test_hints_for_a_node_that_is_no_replica_are_refused(owner: NodeId) -> None:
    harness = HintStoreHarness()
    ((to, refusal),) = harness.store(b"k", owner=owner).send
    assert to == N1 and isinstance(refusal, NotStored) and "not a replica of these keys" in refusal.why
    assert "n1, n2, n3" in refusal.why and harness.budget.refused == 1 and harness.hint_store.is_done


def test_damaged_hints_are_refused() -> None:
    harness = HintStoreHarness()
    ((_, refusal),) = harness.handle_event(Received(N1, Store(1, [(b"k", b"\xff\x00")], N3))).send
    assert isinstance(refusal, NotStored) and "damaged" in refusal.why


def test_a_hint_store_answers_no_reads() -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    out = harness.handle_event(Received(N1, Fetch(5, [b"k"])))
    assert not out.send and not out.send_after_fsync


def test_hints_are_there_after_a_restart_and_no_more_count_than_before() -> None:
    harness = HintStoreHarness()
    for number in range(30):
        harness.store(b"k%d" % (number % 12), counter=number + 1)
    before = (harness.hint_store.count(N3), harness.budget.records[N3], harness.budget.bytes[N3])
    harness.budget = HintBudget(1_000, 1 << 20)
    harness.start()
    assert (
        (harness.hint_store.count(N3), harness.budget.records[N3], harness.budget.bytes[N3])
        == before
        == (12, 12, before[2])
    )
    assert harness.handle_event(PeerUp(N3)).send


def test_a_damaged_log_is_reported() -> None:
    with pytest.raises(Corruption):
        HintStoreHarness().hint_store.replay(Entry(LOG_TERM, Index(1), b"\x00"))


def test_the_log_does_not_grow_with_writes_of_the_same_key_while_others_stay_down() -> None:
    harness = HintStoreHarness()
    harness.store(b"first", owner=N2)
    for number in range(300):
        harness.store(b"k", counter=number + 1, value=bytes(20_000))
    size = sum(len(entry.payload) for entry in harness.log.values())
    assert size < 3 * SLACK_BYTES, "6 MB were written, one hint of 20 kB and one small one are kept"
    assert harness.hint_store.count(N2) == harness.hint_store.count(N3) == 1
    harness.budget = HintBudget(1_000, 64 << 20)
    harness.start()
    assert harness.hint_store.count(N2) == harness.hint_store.count(N3) == 1


def test_no_entry_is_compacted_unless_its_hint_is_elsewhere_on_the_disk() -> None:
    """After random hints, returns and restarts, the disk has the hints that the store has in memory."""
    rng = Random(3)
    harness = HintStoreHarness()
    for step in range(400):
        key, owner = b"k%d" % rng.randrange(8), rng.choice((N2, N3))
        match rng.randrange(8):
            case 0:
                out = harness.handle_event(PeerUp(owner))
                if any(to == owner for to, _ in out.send):
                    harness.owner_takes(out, owner)
                harness.handle_event(PeerDown(owner))
            case 1:
                counts = (harness.hint_store.count(N2), harness.hint_store.count(N3))
                harness.budget = HintBudget(1_000, 64 << 20)
                harness.start()
                assert harness.hint_store.count(N2) >= counts[0] and harness.hint_store.count(N3) >= counts[1]
            case _:
                harness.store(key, owner=owner, counter=step + 1, value=bytes(rng.randrange(60_000)))
    assert harness.hint_store.log_start > 0


def test_the_hints_of_a_dropped_partition_are_dropped() -> None:
    harness = HintStoreHarness()
    harness.store(b"a", b"b")
    harness.hint_store.drop()
    assert harness.hint_store.is_done and harness.budget.dropped == 2 and not harness.budget.records


@pytest.mark.parametrize("is_updated", [False, True])
def test_a_late_acknowledgement_counts_for_repeated_hints_unless_they_have_changed(is_updated: bool) -> None:
    harness = HintStoreHarness()
    harness.store(b"k")
    first, delays = harness.handle_event(PeerUp(N3)), []
    if is_updated:
        harness.store(b"k", counter=2)
    for _ in range(5):
        delays.append(harness.hint_store.wake_at - harness.now)
        harness.now += delays[-1]
        assert harness.handle_event(TimePassed()).send
    harness.owner_takes(first)
    assert delays == [1_000] * 5 and harness.hint_store.count(N3) == is_updated
