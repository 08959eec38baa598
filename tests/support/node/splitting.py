"""A simulated cluster whose default keyspace the test splits, stage by stage."""

from kvstore.data_model.commands import Command, Kind, batch_of, encode
from kvstore.node.step.cluster_requests import CancelSplitRequest, SplitRequest
from kvstore.node.step.requests import WriteRequest, Written
from kvstore.partitioning.split import SplitStage
from kvstore.storage.keys import DELETING, SPLIT, STATE_TABLES
from kvstore.storage.replica_metadata import load_all_metadata, load_partitions
from kvstore.testing import SimCluster

SETTINGS = {"storage": {"flush_interval_ms": 50, "flush_slice_rows": 10}}
"""A slice of the copy has 20 rows, so that a few keys take many steps."""


class SplittingCluster(SimCluster):
    def __init__(self, mode, nodes=3, *, keys=60, partitions=1, settings=SETTINGS, **options):
        super().__init__(nodes, mode=mode, partitions=partitions, settings=settings, **options)
        self.machines = self._cluster.machines
        self.db = self.client()
        self.values = {b"key:%04d" % number: b"%d" % number for number in range(keys)}
        self.db.put_many(self.values)
        self.sleep(0.3)
        self.parent = self.keyspace.partitions[0]

    @property
    def metadata(self):
        return max((machine.node.replicas.metadata for machine in self._cluster.up()), key=lambda each: each.epoch)

    @property
    def keyspace(self):
        return self.metadata.keyspaces.get("default")

    @property
    def follower(self):
        """A node of the first parent that does not lead the metadata group."""
        return next(name for name in self.parent.replicas if name != self._cluster.leader_of(0))

    def replica_on(self, name):
        return self.machines[name].node.replicas.causal_partition(self.parent.id)

    def record_on(self, name):
        copy = self.machines[name].node.split_copies.by_parent.get(self.parent.id)
        return copy and copy.record

    def wait(self, is_done, seconds=60):
        """Run up to the very event after which the condition holds."""
        assert is_done() or self._loop.advance(seconds * 1_000_000, is_done), (
            self.metadata.split,
            self.metadata.last_split,
        )

    def _can_propose(self):
        return any(machine.node.replicas.metadata_group.can_propose for machine in self._cluster.up())

    def begin(self, partitions=4, **options):
        self.wait(self._can_propose)
        self._cluster.ask_leader(0, SplitRequest("default", partitions, **options))
        self.wait(lambda: self.metadata.split, 5)

    def cancel(self):
        self.wait(self._can_propose)
        self._cluster.ask_leader(0, CancelSplitRequest(self.metadata.split.number))

    def wait_for_end(self):
        """Return why the split was cancelled; nothing if it has switched."""
        self.wait(lambda: self.metadata.split is None)
        return self.metadata.last_split.reason

    def split(self, partitions=4, **options):
        self.begin(partitions, **options)
        assert not self.wait_for_end()

    def isolate_at_switch(self, name):
        """Cut a node off after its last report, so that only the others learn of the switch."""
        self.wait(lambda: self.metadata.split.stage is SplitStage.SEALING)
        self.wait(lambda: not self._can_propose())
        self.partition([name])
        assert not self.wait_for_end()

    def put(self, key, value, **options):
        self.db.put(key, value, **options)
        self.values[key] = value

    def put_at(self, name, key, value, sequence=1):
        """Send one put to a node, by that node's own ring. Return whether it was acknowledged."""
        machine = self.machines[name]
        keyspace = machine.node.ring.keyspace("default")
        (number,) = keyspace.partitions_of([key])
        commands = encode(batch_of(7, 0, [Command(sequence, Kind.PUT.value, key, value)]))
        answers = []
        request = WriteRequest(keyspace.partitions[number].id, commands)
        machine.request(self._cluster.new_request_id(), request, 1_000, answers.append)
        self.wait(lambda: answers)
        return isinstance(answers[0], Written)

    def restart(self, *names):
        self.kill(*names)
        for name in names:
            self.start(name, wait=False)

    def check(self):
        """Check the values, that each replica has exactly its keys, and that nothing of the split is left."""
        self.wait_until_clean()
        keyspace = self.keyspace
        for number, partition in enumerate(keyspace.partitions):
            expected = {key for key in self.values if keyspace.partitions_of([key]) == [number]}
            for name in partition.replicas:
                assert self._keys_on(name, partition) == expected, (name, number)
        assert dict(self.client().scan()) == self.values

    def _keys_on(self, name, partition):
        state = self.machines[name].node.replicas.partition(partition.id).state
        if partition.shared_group:
            rows, _ = state.rows.page(b"", b"", 0, 1 << 30, keys_only=True)
            return {key for key, *_ in rows}
        records, _ = state.page(b"", b"", 0, 1 << 30)
        return {key for key, _ in records if state.known(key).values}

    def wait_until_clean(self):
        for _ in range(120):
            self.sleep(0.5)
            assert not [machine.failure for machine in self.machines.values() if machine.failure]
            if not self.metadata.changes and all(map(self._is_clean, self.machines.values())):
                return
        raise AssertionError([name for name, machine in self.machines.items() if not self._is_clean(machine)])

    def _is_clean(self, machine):
        node = machine.node
        if node is None or node.replicas.metadata.epoch != self.metadata.epoch:
            return False
        engine = machine.disk.engine
        groups = dict(load_all_metadata(engine))
        used = {row.storage_id for row in groups.values()} | {row.storage_id for _, row in load_partitions(engine)}
        stored = {int.from_bytes(key[1:5]) for table in STATE_TABLES for key, _ in engine.scan(table, table + b"\xff")}
        left = [key for table in (SPLIT, DELETING) for key, _ in engine.scan(table, table + b"\xff")]
        is_open = groups.keys() == {replica.id for replica in node.replicas.all()}
        has_parent = any(self.metadata.keyspaces.successor_of(partition) for partition, _ in load_partitions(engine))
        is_recovering = any(replica.replica_metadata.is_recovering for replica in node.replicas.all())
        has_recovered = node.ring is not None and node.lifecycle.is_metadata_current() and not is_recovering
        return is_open and not has_parent and stored <= used and not left and has_recovered
