"""Beside nodes of the last release, which do not remember their answers, no admin change is executed twice."""

from contextlib import suppress

from chaos.mixed_versions.nodes import mixed_nodes
from chaos.mixed_versions.package import Package
from chaos.mixed_versions.revisions import RELEASES
from kvstore.core.errors import DeadlineExceeded, OutcomeUnknown, Unavailable
from kvstore.node.effects import RepeatedForward
from kvstore.node.step_output import StepOutput
from kvstore.testing import SimCluster
from tests.support.releases import released_tree


def test_no_creation_finds_its_own_keyspace_while_messages_are_lost(monkeypatch):
    send, repeated_to = StepOutput.send, set()

    def note_repetitions(self, group, to, message):
        if isinstance(message, RepeatedForward):
            repeated_to.add(to)
        send(self, group, to, message)

    monkeypatch.setattr(StepOutput, "send", note_repetitions)
    with mixed_nodes(Package(released_tree(list(RELEASES)[-1]))), SimCluster(seed=1) as cluster:
        cluster.inject("loss")
        for number in range(24):
            with suppress(DeadlineExceeded, OutcomeUnknown, Unavailable):  # but not KeyspaceExists
                cluster.client(timeout=3).create_keyspace(f"carts{number}", partitions=1)
    assert repeated_to == set(cluster.nodes)
