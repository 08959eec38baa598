"""Settings that the log changes: replicas decide alike and read the past correctly, whenever they flush and crash."""

from random import Random

import pytest

from kvstore.core.errors import HistoryGone
from kvstore.core.ids import Index, Term
from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.data_model.log_entries import (
    AlterPartition,
    Entry,
    GroupEntry,
    OpenPartitions,
    PartitionSettings,
    Subentry,
    encode_entry,
)
from tests.support.node.shared_replica import KEYS, SECOND, Replica


class HistoryLimits:
    """Random entries for partition 1, and its values after each of them."""

    def __init__(self, rng):
        self.rng, self.timestamp, self.revision = rng, 1000 * SECOND, 0
        self.entries, self.values, self.past = [], {}, []
        self._add([], [OpenPartitions(1, 1, PartitionSettings(1, 3, 4, 1 << 20))])

    def append(self):
        rng = self.rng
        self.timestamp += rng.choice((1, SECOND, 3 * SECOND))
        if rng.random() < 0.2:
            self.revision += 1
            self._add([], [AlterPartition(1, self.revision, rng.choice((0, 2, 16, 16)), rng.choice((1, 4, 60)), 100)])
            return
        key, value = rng.choice(KEYS), rng.choice((None, b"%d" % len(self.entries)))
        self.values = self.values | {key: value}
        command = Command(len(self.entries), Kind.DELETE if value is None else Kind.PUT, key, value or b"")
        self._add([Subentry(1, self.timestamp, [encode(batch_of(7, 0, [command]))])], [])

    def _add(self, subentries, changes):
        payload = encode_entry(GroupEntry(self.timestamp, self.timestamp + 1, 0, subentries, changes))
        self.entries.append(Entry(Term(1), Index(len(self.entries) + 1), payload))
        self.past.append((self.timestamp, self.values))
        self.timestamp += 1


def decisions(replica, past):
    """What the validation of transactions would decide for recent snapshots."""
    state = replica.state.partition(1)
    return state.revision, [state.rows.changed_after(key, timestamp) for timestamp, _ in past[-8:] for key in KEYS]


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.detects("longer-history-begins-at-the-change", "shorter-history-waits-for-the-flush")
def test_replicas_agree_and_never_misread_the_past(seed):
    rng = Random(seed)
    log, steady, replica = HistoryLimits(rng), Replica(), Replica()
    steady.apply(log.entries[0])
    expected, reads = [decisions(steady, log.past)], 0
    for _ in range(120):
        log.append()
        steady.apply(log.entries[-1])
        expected.append(decisions(steady, log.past))
        for entry in log.entries[replica.state.applied.index :]:
            replica.apply(entry)
            state = replica.state.partition(1)
            if state.rows.is_consistent and state.applied.index == entry.index:
                assert decisions(replica, log.past[: entry.index]) == expected[entry.index - 1]
        for timestamp, values in log.past[-8:]:
            for key in KEYS:
                try:
                    row = replica.state.partition(1).rows.read_at(key, timestamp)
                except HistoryGone:
                    continue
                assert (row and row[1]) == values.get(key)
                reads += 1
        for _ in range(rng.choice((0, 0, 3, 12))):
            replica.continue_flush(rng.randint(1, 4))
        if rng.random() < 0.5 and not replica.state.is_flushing:
            replica.reclaim()
        if rng.random() < 0.25:
            replica.open()
    assert reads > 1000
