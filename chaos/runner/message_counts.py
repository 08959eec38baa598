"""Counts what the injected faults did to the messages between nodes, for a note in the report."""

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import metrics_of

ANSWER_S_MAX: Final = 0.5
WORDS: Final = {
    "lost": "dropped",
    "dropped": "dropped by full queues",
    "cut": "stopped by network partitions",
    "reordered": "reordered",
    "repeated": "duplicated",
    "corrupted": "corrupted",
}
"""By the name under which the simulator and the nodes count them."""
_SAMPLE: Final = re.compile(r'^kvstore_testing_faults_total\{.*kind="frames (\w+)".*\} (\S+)$', re.MULTILINE)


def message_notes(counts: Counter[str], *, is_exact: bool) -> list[str]:
    """Return one note, or none if no message was affected."""
    parts = ", ".join(f"{counts[kind]:,} {words}" for kind, words in WORDS.items() if counts[kind])
    return [f"messages between nodes: {'' if is_exact else 'at least '}{parts}"] if parts else []


class LiveMessageCounts:
    """The counts of real nodes. They end with each process, so they are read before a node is killed."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self._by_process: dict[int, Counter[str]] = {}

    def read(self, nodes: Iterable[str]) -> None:
        for node in map(self._cluster.node, nodes):
            if node.process and node.listens and (text := metrics_of(node.http, ANSWER_S_MAX, node.ca, node.login())):
                counts = {kind: int(float(count)) for kind, count in _SAMPLE.findall(text)}
                self._by_process[node.process.pid] = Counter(counts)

    def total(self) -> Counter[str]:
        self.read(self._cluster.nodes)
        return sum(self._by_process.values(), Counter())
