"""Runs the golden scripts of anti-entropy between two replicas, n1 and n2.

    common 500          both get that many equal records
    put n1 KEY VALUE    a write that only n1 has
    compare n1          n1 begins an exchange, which runs to its end
    show KEY …

Records appear as in `script_runner.py`.
"""

from kvstore.replication.leaderless import messages
from tests.support.leaderless.exchange_cluster import filled, versions_of
from tests.support.leaderless.script_runner import keys_text, record_text, records_text

ACTORS = {"n1": 11, "n2": 12}
NODES = {actor: node for node, actor in ACTORS.items()}


class ScriptRunner:
    """See `tests.support.golden`."""

    def remedy(self, command):
        verb, *words = command.split()
        return list(getattr(self, f"do_{verb}")(*words) or [])

    def do_common(self, count):
        self.cluster = filled(int(count))
        self.counters = dict.fromkeys(ACTORS, 0)

    def do_put(self, node, key, value):
        self.counters[node] += 1
        self.cluster.maps[node].put(key.encode(), versions_of(ACTORS[node], self.counters[node], value.encode()))

    def do_compare(self, node):
        before = self.cluster.sent
        (result,) = self.cluster.request_exchanges(node)
        for message in self.cluster.message_counts[before:]:
            sender, to = (node, result.peer) if isinstance(message, messages.Question) else (result.peer, node)
            yield f"{sender} → {to} {type(message).__name__} {content_of(message)}"
        yield result.failed or f"{result.differing} keys differed: {result.pulled} pulled, {result.pushed} pushed"

    def do_show(self, *keys):
        for node, table in self.cluster.maps.items():
            records = [(key, table.record(key)) for key in map(str.encode, keys)]
            yield f"{node} has {records_text(records, NODES)}"


def content_of(message):
    match message:
        case messages.CompareTrees():
            return "with the root hash"
        case messages.TreesCompared(equal=True):
            return "equal"
        case messages.TreesCompared() | messages.HashesFetched():
            return f"{len(message.hashes)} hashes"
        case messages.FetchHashes():
            return f"of {len(message.nodes)} subtrees, at depth {message.below}"
        case messages.ListLeaves():
            return f"{len(message.leaves)} leaves"
        case messages.LeavesListed():
            return f"{len(message.keys)} keys with their digests"
        case messages.Pull():
            return keys_text(message.keys)
        case messages.Pulled():
            return ", ".join(record_text(record, NODES) for record in message.records)
        case messages.Repair():
            return records_text(message.records, NODES)
    return f"{message.changed} records"
