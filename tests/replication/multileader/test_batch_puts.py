"""Puts by columns have the same effect as puts one by one, at the leader that accepts them and at the others."""

from random import Random

import pytest

from kvstore.clocks.encoding import encode_context
from kvstore.core.ids import Millis, NodeId
from kvstore.data_model.commands import PutBatch, TimestampRun
from kvstore.replication.multileader import plain_puts
from kvstore.replication.multileader.conflict_policies import CRDT, LAST_WRITER_WINS, SIBLINGS, Policy
from kvstore.replication.multileader.effects import WriteDone, WriteRequested, WritesRequested
from kvstore.replication.multileader.log import decode_step
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.seeds import heavy_after

KEYS = [b"key%d" % number for number in range(8)]


def put(cluster: MultileaderCluster, at: NodeId, keys: list[bytes], contexts: list[bytes]) -> WriteDone:
    cluster.last_request_id += 1
    values = [b"%d %d" % (cluster.last_request_id, nth) for nth in range(len(keys))]
    batch = PutBatch(7, 0, cluster.sequence + 1, keys, values, contexts)
    cluster.sequence += len(keys)
    cluster.handle_event(
        at, WritesRequested([WriteRequested(cluster.last_request_id, 7, batch, 1, Millis(cluster.now + 5_000))])
    )
    cluster.sync(at)
    return cluster.wrote(cluster.last_request_id)


def played(seed: int, policy: Policy) -> tuple[MultileaderCluster, list[WriteDone]]:
    """Two leaders that get puts with current or other contexts, and receive each other's writes late."""
    cluster, rng, answers = MultileaderCluster(2, seed, policy=policy), Random(seed), []
    cluster.run(1_000)
    for _ in range(60):
        at = rng.choice(cluster.names)
        keys = rng.choices(KEYS, k=3) if rng.random() < 0.2 else rng.sample(KEYS, rng.randint(1, 4))
        seen = [encode_context(found) if (found := cluster.tables[at].known(key).context) else b"" for key in keys]
        if rng.random() < 0.2:
            seen[0] = b""
        answers.append(put(cluster, at, keys, seen if any(seen) else []))
        if rng.random() < 0.5:
            cluster.run(100)
    cluster.run(1_000)
    return cluster, answers


@pytest.mark.parametrize("policy", [SIBLINGS, LAST_WRITER_WINS])
@pytest.mark.parametrize("seed", heavy_after(3, range(10)))
def test_by_columns_and_one_by_one_have_the_same_effect(
    seed: int, policy: Policy, monkeypatch: pytest.MonkeyPatch
) -> None:
    quick, reported = played(seed, policy)
    monkeypatch.setattr(plain_puts, "are_plain", lambda settings: False)
    monkeypatch.setattr("kvstore.replication.multileader.record_changes.are_plain", lambda settings: False)
    slow, replay_events = played(seed, policy)
    for name in quick.names:
        assert quick.tables[name].rows == slow.tables[name].rows
        assert quick.tables[name].operations == slow.tables[name].operations
        steps = [[decode_step(entry) for entry in cluster.disks[name].entries.values()] for cluster in (quick, slow)]
        assert steps[0] == steps[1]
    assert [list(answer.results) for answer in reported] == [list(answer.results) for answer in replay_events]
    assert [answer.siblings for answer in reported] == [answer.siblings for answer in replay_events]


def test_puts_that_must_be_handled_one_by_one() -> None:
    cluster = MultileaderCluster(1, siblings_max=1)
    cluster.run(1_000)
    (n1,) = cluster.names
    replica = cluster.replicas[n1]
    now = cluster.instant()

    def taken(keys: list[bytes], contexts: list[bytes], sequence: int) -> tuple[TimestampRun, int] | None:
        batch = PutBatch(7, 0, sequence, keys, [b"v"] * len(keys), contexts)
        requested = WriteRequested(1, 7, batch, 1, Millis(0))
        return plain_puts.put_all(replica.state, now, requested)

    first = taken([b"a", b"b"], [], 1)
    assert first is not None and (len(first[0]), first[1]) == (2, 1)
    assert taken([b"a"], [], 3) is None, "it has not seen what is there, and is refused"
    assert taken([b"c", b"c"], [], 3) is None, "the second has not seen the first"
    assert taken([b"c"], [], 2) is None, "it may be a retry"
    assert taken([b"a"], [b"nonsense"], 3) is None
    assert taken([b"a"], [first[0].contexts[0]], 3) is not None
    cluster.tables[n1].damaged.add(b"b")
    assert taken([b"b"], [first[0].contexts[1]], 4) is None
    assert not plain_puts.are_plain(replica.state.settings._replace(policy=CRDT))
