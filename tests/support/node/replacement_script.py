"""The outage timers of all nodes and the decision of their leader, on a `ModelCluster`. A node is lost after 60 s."""

from types import SimpleNamespace

from msgspec.structs import replace

from kvstore.node.members.outages import OutageTimer
from kvstore.node.metadata.replacement import AutoReplacement
from kvstore.partitioning.alteration import altered
from kvstore.planning.cluster_plan import ClearPlan, DrainNode, PauseMoves, Rebalance, StageChange
from tests.support.node.model_cluster import MB, ModelCluster

AFTER_S = 60
ACTIONS = {"pause": PauseMoves(), "resume": PauseMoves(False), "stage": StageChange(Rebalance()), "clear": ClearPlan()}


class Witness:
    """A node with its timer, for which it stands in as the `Liveness`."""

    def __init__(self, name, model, *, wiped=False):
        self.name = name
        self.model = model
        self.identity = SimpleNamespace(wiped=wiped)
        self.has_data = not wiped
        self.still_reaches = set()
        self.is_mute = False
        self.timer = OutageTimer(self, lambda: self.has_data, AFTER_S, heartbeat_ms=1_000)

    @property
    def peers(self):
        return [node.id for node in self.model.metadata.nodes if node.is_member and node.id != self.name]

    def is_up(self, peer):
        return peer not in self.model.down or peer in self.still_reaches


def _options(words):
    return {name: int(value) for name, value in (word.split("=") for word in words)}


class ScriptRunner:
    """Each command is a method."""

    def remedy(self, command):
        verb, *words = command.split()
        return list(getattr(self, verb)(*words) or ())

    def cluster(self, nodes, *options):
        self.model = ModelCluster(int(nodes), **_options(options))
        self.model.create("default")
        self.witnesses = {name: Witness(name, self.model) for name in self.model.states()}
        self.elect()

    def elect(self):
        self.model.change_leader()
        self.decision = AutoReplacement(self.model.executor.goal, is_enabled=True)

    def create(self, name, mode, *options):
        self.model.create(name, mode=mode, **_options(options))

    def alter(self, name, *options):
        keyspace = self.model.ring.keyspace(name)
        keyspace = altered(keyspace, replace(keyspace.settings, **_options(options)))
        metadata = self.model.metadata
        self.model.metadata = replace(metadata, keyspaces=metadata.keyspaces.with_keyspace(keyspace))

    def operator(self, action):
        self.model.act(ACTIONS[action])

    def drain(self, name):
        self.model.act(DrainNode(name))

    def join(self, zone):
        self.restart(self.model.join(zone=zone))

    def room(self, name, megabytes):
        self.model.room[name] = int(megabytes) * MB

    def down(self, *names):
        self.model.down.update(names)

    def up(self, *names):
        self.model.down.difference_update(names)

    def reaches(self, name, *peers):
        self.witnesses[name].still_reaches = set(peers)

    def mute(self, name):
        self.witnesses[name].is_mute = True

    def restart(self, name):
        self.witnesses[name] = Witness(name, self.model)

    def wipe(self, name):
        self.witnesses[name] = Witness(name, self.model, wiped=True)

    def recovered(self, name):
        self.witnesses[name].has_data = True

    def suspend(self, seconds):
        self.model.now += int(seconds) * 1_000

    def wait(self, seconds):
        for second in range(1, int(seconds) + 1):
            if (command := self._tick()) is not None:
                self.model.apply(command)
                yield f"after {second} s: {command.nodes[0].id} is declared dead"
        for each in self.decision.outlooks:
            yield f"{each.node} stays: {each.obstacle}" if each.obstacle else f"{each.node} has {each.due_in_s} s left"

    def settle(self):
        self.model.settle()
        held = self.model.held("default")
        yield ", ".join(f"{name} {state} with {held[name]}" for name, state in self.model.states().items())

    def _tick(self):
        model = self.model
        model.step(1_000)
        members = {node.id for node in model.metadata.nodes if node.is_member}
        for name in sorted(members - model.down):
            outage = self.witnesses[name].timer.on_heartbeat(model.now, model.metadata.keyspaces)
            if not self.witnesses[name].is_mute:
                self.decision.on_report(model.now, name, outage)
        return self.decision.step(model.now, model.metadata, members & model.down)
