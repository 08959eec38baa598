"""Edits in the state machine: replicas that crash during flushes against a model without flushes."""

from random import Random

import pytest

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.errors import InvalidRequest, OperationExpired
from kvstore.core.limits import OUTCOME_WINDOW_MS, VALUE_BYTES_DEFAULT
from kvstore.crdt.updates import Type, Update, Verb, encode_keeping_expiry
from kvstore.crdt.updates import encode as encode_update
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, CommandBatch, EntryPayload, Kind, encode
from kvstore.data_model.log_entries import Entry
from kvstore.node.leader.state.edit_commands import check_edits
from kvstore.storage.keys import EDIT_REPLY, table_range, value_prefix
from tests.support.node.crashing_state import DATA, Replica

START = 1_800_000_000_000
KEYS = (b"a", b"b", b"c")
EDITS = (
    edits.Increment(3),
    edits.Append(b"1"),
    edits.Take(),
    edits.Assign(b"7", ttl_ms=40, returns_value=True),
    edits.Assign(b"8", if_present=True, keeps_expiry=True),
    edits.Expire(ttl_ms=60),
    edits.Expire(expires=1, if_expiring=True),
    edits.Expire(),
    edits.AddMembers([b"x"]),
    edits.RemoveMembers([b"x"]),
    edits.AddVector("float32", 2, b"\xcd\xcc\xcc=", b"\1\0"),
    edits.AddVector("float32", 2, b"\xcd\xcc\xcc=" * 2, worker=1, push=1),
)


def batch_of(client, sequence, key, edit, answered_below=0):
    return CommandBatch(client, answered_below, False, [Command(sequence, Kind.EDIT, key, edits.encode(edit))])


def entry_of(index, now, batch):
    return Entry(1, index, encode(EntryPayload(now << COUNTER_BITS, [encode(batch)])))


def apply(replica, now, batch):
    ((answer,),) = replica.apply(entry_of(replica.state.applied.index + 1, now, batch))
    return edits.decode_reply(answer[3], batch.commands[0].key)


def draw_log(rng, length):
    """Entries, each with its expected reply and the values after it. A third of them are retries."""
    log, values, replies, last, now = [], {}, {}, {}, START
    for index in range(1, length + 1):
        client, now = rng.randint(1, 2), now + rng.randint(1, 10)
        if client not in last or rng.random() < 0.67:
            key, edit = rng.choice(KEYS), rng.choice(EDITS)
            last[client] = batch_of(client, index, key, edit, answered_below=index)
            try:
                *values[key], result = edits.apply_edit(
                    *values.get(key, (None, 0)), now, edit, bytes_max=VALUE_BYTES_DEFAULT
                )
            except InvalidRequest as error:
                result = error
            replies[client] = edits.encode_reply(result)
        alive = {key: value for key, (value, expires) in values.items() if value and not 0 < expires <= now}
        log.append((entry_of(index, now, last[client]), replies[client], alive))
    return log


@pytest.mark.parametrize("history", [(0, 0), (3, 60)])
@pytest.mark.detects("replies-wait-for-their-client", "replies-are-flushed", "values-before-index", "redo-after-crash")
def test_each_edit_applies_once_and_retries_get_its_reply_whatever_crashes(history):
    for seed in range(25):
        rng, replica, reached = Random(seed), Replica(history), 0
        log = draw_log(rng, 80)
        while replica.state.applied.index < len(log):
            entry, reply, values = log[replica.state.applied.index]
            (answers,) = replica.apply(entry)
            state = replica.state
            if entry.index > reached:  # entries that are applied again have no client
                assert answers[0][3] == reply, f"seed {seed}, entry {entry.index}"
            if state.rows.is_consistent:
                assert {key: row[1] for key in KEYS if (row := state.rows.read(key))} == values, f"seed {seed}"
            reached = max(reached, entry.index)
            for _ in range(rng.choice([0, 0, 0, 4])):
                replica.continue_flush(rng.randint(1, 2))
            if rng.random() < 0.04:
                replica.crash(survives=rng.random() < 0.5)


@pytest.mark.parametrize("history", [(0, 0), (3, 60)])
def test_crdt_updates_leave_the_same_expiry_whatever_crashes(history):
    updates = [Update(Type.SET, verb, (element,)) for verb in (Verb.ADD, Verb.REMOVE) for element in "xy"]
    forms = (encode_update, encode_keeping_expiry, encode_keeping_expiry)
    writes = [(Kind.UPDATE, form(each)) for each in updates for form in forms]
    writes += [(Kind.EDIT, edits.encode(edits.Expire(ttl_ms=ms))) for ms in (10, 30, 60, 90)]
    for seed in range(10):
        rng = Random(seed)
        steady = Replica(history)
        log = []
        for index in range(1, 81):
            kind, value = rng.choice(writes)
            batch = CommandBatch(1, 0, False, [Command(index, kind, rng.choice(KEYS), value)])
            steady.apply(entry := entry_of(index, START + 5 * index, batch))
            log.append((entry, list(map(steady.state.rows.read, KEYS))))
        replica = Replica(history)
        while replica.state.applied.index < len(log):
            entry, rows = log[replica.state.applied.index]
            replica.apply(entry)
            if replica.state.rows.is_consistent:
                assert list(map(replica.state.rows.read, KEYS)) == rows, f"seed {seed}, entry {entry.index}"
            for _ in range(rng.choice([0, 0, 0, 4])):
                replica.continue_flush(rng.randint(1, 2))
            if rng.random() < 0.04:
                replica.crash(survives=rng.random() < 0.5)


@pytest.mark.detects("redone-deletions-are-unconditional")
def test_a_deletion_is_redone_after_its_row_is_gone():
    steps = [(b"a", edits.Append(b"1")), (b"a", edits.Expire(expires=1, if_expiring=True)), (b"z", edits.Append(b"1"))]
    replica = Replica((0, 0))
    apply(replica, START, batch_of(1, 1, b"a", edits.Assign(b"v", ttl_ms=1_000)))
    replica.flush()
    for _ in range(2):
        for number, (key, edit) in enumerate(steps, 2):
            replica.apply(entry_of(number, START + number, batch_of(1, number, key, edit, answered_below=number)))
        assert replica.state.rows.read(b"a") is None
        while replica.engine.get(value_prefix(DATA) + b"a") is not None:
            replica.continue_flush(1)
        replica.crash(survives=True)
        assert not replica.state.rows.is_consistent


@pytest.mark.detects("replies-belong-to-their-key")
def test_a_reply_is_for_its_key_only_and_is_removed_with_its_operation():
    replica = Replica((0, 0))
    for number in range(1, 50):
        assert apply(replica, START + number, batch_of(1, number, b"a", edits.Increment(), number)).number == number
    with pytest.raises(OperationExpired):
        apply(replica, START + 50, batch_of(1, 49, b"other", edits.Increment()))
    rows = []
    for number in range(3):
        apply(replica, START + 51 + number * (OUTCOME_WINDOW_MS + 1), batch_of(2, number + 1, b"b", edits.Take()))
        replica.flush()
        rows.append(len(list(replica.engine.scan(*table_range(EDIT_REPLY, DATA)))))
    assert rows == [2, 3, 2]


def test_the_log_takes_only_edits_that_it_can_answer():
    take = batch_of(1, 1, b"a", edits.Take()).commands
    for atomic, commands in ((True, take), (False, take * 2), (False, [Command(1, Kind.EDIT, b"a", b"\x92\x63\x00")])):
        with pytest.raises(InvalidRequest):
            check_edits(CommandBatch(1, 0, atomic, commands))
