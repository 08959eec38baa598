"""With constant data, a cluster stores and sends as much after a long history as after a short one."""

from collections import Counter

import pytest

from kvstore.faults import ClockJump
from kvstore.sim.network import Network
from kvstore.testing import SimCluster
from kvstore.wire.frames import encode_frame
from tests.support.node.former_writers import write_on_a_device_and_forget_it

MODES = ("leader", "leaderless", "multileader")
SETTINGS = {
    "raft": {"log_entries_max": 16, "quiesce_after_ms": 1_000},
    "storage": {"flush_interval_ms": 200},
    "leaderless": {"log_bytes_max": 2_048},
    "multileader": {"log_bytes_max": 2_048},
}
ROUNDS = 2
CALLS = 20
SLACK = {f"rows of table {table}": 40 for table in "hlw"}
"""History, logs and archives have the last writes, more or fewer by the time of the last cut."""


class AgeingCluster:
    def __init__(self, cluster, backups):
        self.cluster = cluster
        self.backups = backups
        self.db = cluster.client(timeout=60)
        for mode in MODES:
            self.db.create_keyspace(mode, mode=mode, partitions=1, **({} if mode == "leader" else {"conflicts": "lww"}))
        self.spaces = {mode: self.db.keyspace(mode) for mode in MODES}
        self.session = self.spaces["multileader"].session()

    @property
    def members(self):
        return [node for node in self.cluster.nodes if self.cluster.state(node) == "up"]

    def live_through(self, rounds):
        for number in rounds:
            self._restart_nodes(number)
            if number % 7 == 0:
                self._replace_node()
            if number % 3 == 0:
                self.db.backup(self.backups, incremental=True)
            write_on_a_device_and_forget_it(self.cluster, self.db, "multileader", number)
            self.session.get("absent")
            self._use_and_drop_keyspace()
            for space in self.spaces.values():
                with space.watch():
                    space.put("document", bytes(2_000))

    def _restart_nodes(self, number):
        for position, node in enumerate(self.members):
            end = self.cluster.kill if position == number % 3 else self.cluster.stop
            end(node)
            self.cluster.start(node)

    def _replace_node(self):
        oldest = self.members[0]
        machines = self.cluster._cluster.machines
        new = self.cluster.add_node(zone=self.cluster.zone_of(oldest), wait=False)
        machines[new].clock.wall_offset = machines[oldest].clock.wall_offset
        self.cluster.sleep(2)
        self.db.cluster.wait(timeout=30)
        self.db.cluster.leave(oldest)
        self.db.cluster.commit()
        self.db.cluster.wait(timeout=30)
        self.cluster.sleep(1)

    def _use_and_drop_keyspace(self):
        self.db.create_keyspace("brief", partitions=2)
        brief = self.db.keyspace("brief")
        brief.put("job", b"v")
        with brief.watch(group="workers", snapshot=True) as events:
            next(events)
        self.db.drop_keyspace("brief")

    def measure(self):
        # What is kept for a time expires, and the logs fill with the same writes. Only a flush removes outcomes.
        for _ in range(4):
            for node in self.members:
                self.cluster.inject(ClockJump(node, 31 * 86_400_000))
            self.cluster.sleep(1)
            self._use_and_drop_keyspace()
            for space in [*self.spaces.values()] * 8 + [self.db] * 40:
                space.put("key", bytes(100))
            self.cluster.sleep(1)
        return self._stored() | self._sent()

    def _stored(self):
        found = Counter()
        for key, row in self.cluster._cluster.machines[self.members[0]].disk.engine.scan(b"\x01", b"\xff"):
            found[f"rows of table {key[:1].decode()}"] += 1
            found[f"kB of table {key[:1].decode()}"] += (len(key) + len(row)) / 1_000
        return dict(found)

    def _sent(self):
        found = Counter()
        send = Network.send

        def count_and_send(network, sender, incarnation, to, messages, *rest, **options):
            found[f"bytes between nodes for a {mode} put"] += len(encode_frame(messages)) / CALLS
            send(network, sender, incarnation, to, messages, *rest, **options)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Network, "send", count_and_send)
            for mode in MODES:
                for _ in range(CALLS):
                    self.spaces[mode].put("key", bytes(100))
                    self.cluster.sleep(0.02)

        notes = self.spaces["multileader"]
        found["bytes of a position"] = len(self.session.read("absent").receipt.position)
        found["characters of a token"] = len(self.session.token)
        with notes.watch() as events:
            found["characters of a cursor"] = len(str(events.cursor))
        return dict(found)


@pytest.mark.usefixtures("followed_jumps")
def test_ten_times_the_history_costs_no_more(tmp_path):
    with SimCluster(seed=1, partitions=1, settings=SETTINGS) as cluster:
        ageing = AgeingCluster(cluster, tmp_path)
        ageing.live_through(range(ROUNDS))
        young = ageing.measure()
        ageing.live_through(range(ROUNDS, 10 * ROUNDS))
        old = ageing.measure()

    allowed = {name: 1.3 * young.get(name, 0) + SLACK.get(name, 10) for name in old}
    assert not {name: (young.get(name), cost) for name, cost in old.items() if cost > allowed[name]}
