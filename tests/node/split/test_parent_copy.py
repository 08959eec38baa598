"""The backfill and the mirror, in random orders with flushes, late commits and crashes."""

from collections import deque
from random import Random

import pytest

from kvstore.node.split.copies import SplitCopies
from kvstore.node.storage.state_rows import row_key
from kvstore.node.storage.state_store import StateStore
from kvstore.partitioning.hashing import partition_of
from kvstore.storage.engine import DiskBatch
from kvstore.storage.keys import OUTCOME, VALUE
from kvstore.storage.memory_engine import MemoryEngine
from kvstore.storage.replica_metadata import next_storage_id
from kvstore.storage.split_records import Division, SplitPosition, SplitRecord, put_split_record
from tests.support.node.disks import bare

PARENT = 9
PARENT_DATA = 1
CHILDREN = {0: 2, 1: 3, 2: 4, 3: 5}


def random_flush(rng, rows):
    batch = DiskBatch()
    for _ in range(rows):
        key = row_key(PARENT_DATA, rng.choice([VALUE, VALUE, OUTCOME]) + b"{%d}%d" % divmod(rng.randrange(60), 5))
        if rng.random() < 0.3:
            batch.delete(key)
        else:
            batch.put(key, rng.randbytes(4))
    return batch


def begin(rng, hash_tags):
    engine = MemoryEngine()
    batch = random_flush(rng, 150)
    put_split_record(
        batch, SplitRecord(PARENT, PARENT_DATA, 1, SplitPosition(1, 1, 1), Division(4, hash_tags, CHILDREN))
    )
    engine.commit(batch)
    return engine


def start(engine):
    return SplitCopies(engine, StateStore(engine, next_storage_id(engine)), incarnation=1)


@pytest.mark.parametrize("hash_tags", [False, True])
@pytest.mark.detects("backfill-skips-mirrored-rows")
def test_the_children_end_with_the_rows_of_the_parent(hash_tags):
    for rng in map(Random, range(30)):
        engine = begin(rng, hash_tags)
        copies = start(engine)
        unwritten = deque()
        while unwritten or not copies.by_parent[PARENT].is_backfilled:
            action = rng.choice(["flush", "backfill", "commit"] * 6 + ["crash"])
            rows = DiskBatch()
            if action == "crash":
                unwritten.clear()
                copies = start(engine)
            elif action == "commit" and unwritten:
                engine.commit(unwritten.popleft()[1])
            elif action == "flush" and action not in dict(unwritten):
                rows.extend(flushed := random_flush(rng, 8))
                copies.mirror(rows, flushed)
            elif action == "backfill" and not copies.by_parent[PARENT].is_backfilled:
                copies.by_parent[PARENT].backfill(rows, 10)
            if rows:
                unwritten.append((action, rows))
        for number, storage_id in CHILDREN.items():
            assert bare(engine, storage_id) == [
                (name, row)
                for name, row in bare(engine, PARENT_DATA)
                if name.startswith(OUTCOME) or partition_of(name[1:], 4, hash_tags) == number
            ]


def test_the_backfill_ends_although_keys_are_appended_faster():
    engine = begin(Random(0), hash_tags=False)
    copy = start(engine).by_parent[PARENT]
    for turn in range(100):
        rows = DiskBatch()
        copy.backfill(rows, 10)
        if copy.is_backfilled:
            return
        for number in range(20):
            rows.put(row_key(PARENT_DATA, VALUE + b"~%03d%03d" % (turn, number)), b"v")
        engine.commit(rows)
    pytest.fail("the backfill follows the writer")


def test_the_storage_ids_of_empty_children_are_not_given_out_again_after_a_restart():
    assert next_storage_id(begin(Random(0), hash_tags=False)) > max(CHILDREN.values())
