"""Readers of old data in situations that no archive brings about."""

import struct

import msgspec
import pytest

from kvstore.client.backup.manifest import read_manifest, write_manifest
from kvstore.client.backup.targets import open_target
from kvstore.node.leader.rows.meta_rows import PartitionMeta, load_meta
from kvstore.node.metadata.commands.apply import apply_command
from kvstore.node.metadata.commands.cluster import FormCluster
from kvstore.node.metadata.commands.keyspaces import CreateKeyspace
from kvstore.node.metadata.commands.offline_leaders import AdmitLeader, ForgetLeader
from kvstore.node.metadata.state import Metadata
from kvstore.partitioning.keyspaces import Settings
from kvstore.partitioning.nodes import NodeInfo, OfflineLeader
from kvstore.replication.events import Received
from kvstore.replication.multileader.messages import Commits
from kvstore.storage.checksummed import with_checksum
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import meta_key
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.testing import SimCluster
from tests.support.client.backups import kinds, restored
from tests.support.multileader.cluster import MultileaderCluster
from tests.support.multileader.steps import ALL, N1, N2, all_have


def test_a_node_waits_for_the_original_of_a_converted_change_set():
    cluster = MultileaderCluster(2, offline_leaders={ALL: b""})
    cluster.run(1_000)
    cluster.write(N1, b"key", b"original")
    cluster.sync(N1)
    original = next(message for _, _, message in cluster.in_flight if isinstance(message, Commits)).change_sets[0]

    # The array of a converted change set has a seventh element, true.
    converted = b"\x97" + original[1:].replace(b"original", b"adjusted") + b"\xc3"
    cluster.handle_event(N2, Received(ALL, Commits(1, [converted])))
    assert cluster.tables[N2].known(b"key").values == []

    cluster.run(1_000)
    assert all_have(cluster, b"key", b"original")


@pytest.mark.parametrize(("client_level", "kind"), [(0, "difference"), (6, "difference"), (7, "log")])
def test_a_backup_does_not_continue_the_log_of_converted_records(client_level, kind, tmp_path):
    with SimCluster(1, mode="multileader") as cluster:
        db = cluster.client()
        db.put("first", b"1")
        target = open_target(tmp_path)
        parent = read_manifest(target, db.backup(tmp_path).name)
        copies = parent.keyspaces[0].partitions
        copies[:] = [msgspec.structs.replace(each, client_level=client_level) for each in copies]
        write_manifest(target, parent)

        db.put("second", b"2")
        assert kinds(tmp_path, db.backup(tmp_path, incremental=True)) == {kind}
        assert restored(db, tmp_path) == {b"first": b"1", b"second": b"2"}


@pytest.mark.parametrize(("level", "forgotten"), [(3, ()), (4, (7,))])
def test_an_old_entry_that_forgets_a_leader_is_replayed_with_the_effect_that_it_had(level, forgotten):
    state = apply_command(Metadata(), FormCluster("demo", 7, (NodeInfo(N1, "z1"),)))
    state = apply_command(state, CreateKeyspace(Settings("notes", "multileader", 1, 1), ((N1,),)))
    state = apply_command(state, AdmitLeader("notes", OfflineLeader("laptop", 7), ()))

    state = apply_command(msgspec.structs.replace(state, level=level), ForgetLeader("laptop"))
    assert state.forgotten_sessions == forgotten


def test_a_short_meta_row_has_zeros_for_its_later_fields():
    engine, batch = MemoryEngine(), DiskBatch()
    batch.put(meta_key(1), with_checksum(struct.pack(">QQQQ", 2, 30, 400, 0)))
    engine.commit(batch)
    assert load_meta(engine, 1) == PartitionMeta((2, 30), 400)
