"""How long each stage of a split waits for a watch that is catching up."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from kvstore.node.split.lagging_watches import LaggingWatches
from kvstore.partitioning.split import Split, SplitStage

PARENT = 7
COPYING = Split(number=1, keyspace=2, partitions=4, hash_tags=False)
FENCED = replace(COPYING, stage=SplitStage.FENCED)
SEALING = replace(COPYING, stage=SplitStage.SEALING)


class Node:
    def __init__(self):
        self.now = 0
        self.behind_at = {}
        self.watches = LaggingWatches(SimpleNamespace(last_behind_at=self.behind_at.get))

    def delay_ms(self, split, *, keeps_reading):
        began = self.behind_at[PARENT] = self.now
        while self.watches.delays(self.now, split, PARENT):
            self.now += 50
            if keeps_reading:
                self.behind_at[PARENT] = self.now
        return self.now - began


@pytest.mark.parametrize(("split", "delay_ms"), [(COPYING, 3_000), (FENCED, 200), (SEALING, 0)])
def test_a_watch_that_has_stopped_is_soon_disregarded(split, delay_ms):
    assert Node().delay_ms(split, keeps_reading=False) == delay_ms


def test_a_watch_that_never_catches_up_delays_each_stage_and_attempt_once():
    node = Node()
    stages = [COPYING, COPYING, FENCED, FENCED, SEALING, replace(FENCED, attempt=2)]
    assert [node.delay_ms(split, keeps_reading=True) for split in stages] == [30_000, 0, 400, 0, 0, 400]


def test_the_watch_of_another_partition_delays_nothing():
    node = Node()
    node.behind_at[PARENT + 1] = node.now
    assert not node.watches.delays(node.now, FENCED, PARENT)
