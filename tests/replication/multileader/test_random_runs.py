"""Random runs of leaders in all topologies, with lost, repeated and reordered messages, crashes and partitions.

At every step no leader shows a write without what its writer could see (`MultileaderCluster.check`), and no crash loses
what another leader has received (`MultileaderCluster.crash`). Each log has each change set once. In the end all leaders
have the same bytes: all writes that no causally later write replaced.
"""

from random import Random

import pytest

from kvstore.clocks.causality import covers
from kvstore.clocks.encoding import decode
from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS, Policy
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.random_run import KEYS, RandomRun, check_end, check_once
from tests.support.seeds import heavy_after


@pytest.mark.parametrize("seed", heavy_after(8, range(25)))
def test_leaders_converge(seed: int) -> None:
    run = RandomRun(seed)
    run.go(400)
    check_end(run.cluster)
    check_once(run.cluster)


@pytest.mark.parametrize("policy", [LAST_WRITER_WINS, CRDT])
@pytest.mark.parametrize("seed", heavy_after(6, range(15)))
@pytest.mark.detects("dropped-values-are-recorded")
def test_leaders_converge_with_last_writer_wins_and_with_crdts(policy: Policy, seed: int) -> None:
    run = RandomRun(seed, policy=policy, log_bytes_max=Random(seed).choice((500, 1 << 20)), collect_after_ms=0)
    run.go(300)
    check_end(run.cluster)
    if policy is LAST_WRITER_WINS:
        rows = [table.rows for table in run.cluster.tables.values()]
        assert not any(decode(record).is_deleted for record in rows[0].values()), "a tombstone stays"
        check_lost(run.cluster)


def check_lost(cluster: MultileaderCluster) -> None:
    """With last writer wins, a value stays, was replaced by a write that saw it, or is reported as lost."""
    known = {key: cluster.tables[cluster.names[0]].known(key) for key in KEYS}
    changes = [write.change for write in cluster.writes.values()]
    for change in changes:
        dot = change.sibling.dot
        is_there = dot in {each.dot for each in known[change.key].siblings}
        is_overwritten = any(covers(each.context, dot) for each in changes if each.key == change.key)
        if change.sibling.value is not None and not is_there:
            assert is_overwritten or dot in cluster.lost, f"{dot} is gone without a word"


@pytest.mark.parametrize("seed", heavy_after(8, range(25)))
def test_leaders_converge_when_logs_are_short_and_messages_small(seed: int) -> None:
    run = RandomRun(
        seed, log_bytes_max=500, batch_bytes=100, page_records=1, kept_bytes_max=Random(seed).choice((0, 300, 1 << 20))
    )
    run.go(400)
    check_end(run.cluster)


@pytest.mark.parametrize("seed", range(15))
def test_leaders_converge_when_disks_are_lost(seed: int) -> None:
    run = RandomRun(seed, wipes=True, log_bytes_max=500)
    run.go(300)
    check_end(run.cluster)
