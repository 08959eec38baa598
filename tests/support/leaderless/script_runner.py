"""Runs the golden scripts of leaderless replication: their commands, and the messages and records that result.

    replicas 3 [fallback_nodes=2] [SETTING=NUMBER]    connected replicas n1 … n3, and nodes that only keep hints
    put n1 KEY VALUE [w=2] [context=n1:1,n2:1] [sloppy=1]
    delete n1 KEY
    get n1 KEY [r=2]
    sync n1 …          sync the disk, and send the messages that waited for that
    deliver n2 …       deliver the messages in flight to n2
    lose n2 …          drop them
    settle             sync and deliver until nothing is left
    wait MS            only advance the clocks
    run MS             let time pass, and settle
    crash n1 …, start n1
    show               the records and hints of all nodes
    quietly COMMAND    the same as COMMAND and `settle`, without output

A message appears when it is sent. `cart=eggs|milk [n1:1 n2:1]` is a record with two siblings, and its vector clock.
"""

from kvstore.clocks.encoding import decode
from kvstore.replication.leaderless.effects import ReadDone, WriteDone
from kvstore.replication.leaderless.messages import Collect, Fetch, Fetched, Propose, Store, Voted
from tests.support.golden import parse
from tests.support.leaderless.cluster import LeaderlessCluster


def keys_text(keys):
    return b", ".join(keys).decode()


def record_text(record, nodes):
    """`nodes` has the node of each actor."""
    if not record:
        return "nothing"
    versions = decode(record)
    values = b"|".join(sorted(versions.values)).decode() or "(tombstone)"
    clock = " ".join(sorted(f"{nodes[actor]}:{counter}" for actor, counter in versions.context.items()))
    return f"{values} [{clock}]"


def records_text(records, nodes):
    return ", ".join(f"{key.decode()}={record_text(record, nodes)}" for key, record in sorted(records)) or "nothing"


class TranscribedCluster(LeaderlessCluster):
    """Adds a line to `transcript` for each message and answer."""

    def __init__(self, count, **settings):
        self.transcript = []
        self.nodes_by_actor = {}
        self._wants_digests = {}
        super().__init__(count, **settings)

    def _start_replica(self, name, recovering):
        super()._start_replica(name, recovering)
        self.nodes_by_actor[self.replicas[name].state.actor] = name

    def _execute_effects(self, name, out):
        before = len(self.in_flight)
        super()._execute_effects(name, out)
        self.transcript += [f"{name} → {to} {self._message(message)}" for _, to, message in self.in_flight[before:]]
        self.transcript += [f"{name} → client: {self._answer(answer)}" for _, answer in out.replies]

    def _message(self, message):
        kind = type(message).__name__
        match message:
            case Store():
                hint = f" as a hint for {message.owner}" if message.owner else ""
                return f"Store {records_text(message.records, self.nodes_by_actor)}{hint}"
            case Fetch():
                self._wants_digests[message.id] = message.digests
                return f"Fetch {'digest' if message.digests else 'record'} of {keys_text(message.keys)}"
            case Fetched(answers=[answer]) if self._wants_digests[message.id]:
                record = answer[::-1]  # see `DictTable.digest`
                return f"Fetched digest of {record_text(record, self.nodes_by_actor)}"
            case Fetched(answers=[record]):
                return f"Fetched {record_text(record, self.nodes_by_actor)}"
            case Propose() | Collect():
                return f"{kind} {keys_text(message.keys)} in round {message.round}"
            case Voted():
                return f"Voted {'yes' if message.agreed else 'no'}"
        return kind

    def _answer(self, answer):
        match answer:
            case WriteDone():
                return f"written, copies: {answer.on_disk}" + (", hints included" if answer.sloppy else "")
            case ReadDone(records=[record]):
                repaired = "".join(f", repaired {node}" for node in answer.repaired)
                return record_text(record, self.nodes_by_actor) + repaired
        return f"{type(answer.error).__name__}: {answer.error}"


class ScriptRunner:
    """See `tests.support.golden`."""

    def remedy(self, command):
        if command.startswith("quietly "):
            self.remedy(command.removeprefix("quietly "))
            self.remedy("settle")
            return []

        verb, words, options = parse(command)
        getattr(self, f"do_{verb}")(*words, **options)
        output, self.cluster.transcript = self.cluster.transcript, []
        return output

    def do_replicas(self, count, **settings):
        self.cluster = TranscribedCluster(int(count), **{name: int(value) for name, value in settings.items()})

    def do_put(self, node, key, value, w=2, context="", sloppy=False):
        dots = [dot.split(":") for dot in context.split(",") if dot]
        seen = {self.cluster.replicas[name].state.actor: int(counter) for name, counter in dots}
        self.cluster.write(node, key.encode(), value.encode(), seen or None, int(w), sloppy=bool(sloppy))

    def do_delete(self, node, key):
        self.cluster.write(node, key.encode(), None)

    def do_get(self, node, key, r=2):
        self.cluster.read(node, key.encode(), int(r))

    def do_sync(self, *nodes):
        for node in nodes:
            self.cluster.sync(node)

    def do_deliver(self, *nodes):
        for node in nodes:
            for message in [each for each in self.cluster.in_flight if each[1] == node]:
                self.cluster.deliver(self.cluster.in_flight.index(message))

    def do_lose(self, *nodes):
        for node in nodes:
            self.cluster.drop(to=node)

    def do_settle(self):
        self.cluster.settle()

    def do_wait(self, ms):
        self.cluster.now += int(ms)

    def do_run(self, ms):
        self.cluster.run(int(ms))

    def do_crash(self, *nodes):
        for node in nodes:
            self.cluster.crash(node)

    def do_start(self, node):
        self.cluster.start(node)

    def do_show(self):
        cluster = self.cluster
        for node in sorted(cluster.replicas):
            records = records_text(cluster.tables[node].rows.items(), cluster.nodes_by_actor)
            cluster.transcript.append(f"{node} has {records}")

        for node in sorted(cluster.alive):
            hints = cluster.replicas[node].hints if node in cluster.replicas else cluster.fallback_nodes[node]
            cluster.transcript += [f"{node} keeps hints for {owner}" for owner in cluster.names if hints.count(owner)]
