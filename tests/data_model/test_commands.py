"""Commands round-trip; invalid ones are refused with a reason before they are stored."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import EmptyKey, InvalidRequest, KeyTooLarge, KvError, MalformedFrame, ValueTooLarge
from kvstore.core.limits import KEY_BYTES_MAX, TTL_MS_MAX
from kvstore.data_model.commands import (
    Command,
    CommandBatch,
    Condition,
    EntryPayload,
    Kind,
    PutBatch,
    Result,
    TimestampRun,
    WriteBatch,
    batch_of,
    check_command,
    check_key,
    decode_batch,
    decode_payload,
    decode_results,
    encode,
)

U63 = st.integers(0, (1 << 63) - 1)
COMMANDS = st.builds(
    Command, U63, st.sampled_from(Kind).map(int), st.binary(max_size=20), st.binary(max_size=20),
    st.sampled_from(Condition).map(int), U63,
)  # fmt: skip
ROWS = st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=20)), max_size=5)
PUT_BATCHES = st.builds(
    lambda client, first, rows, seen: PutBatch(
        client, 0, first, [key for key, _ in rows], [value for _, value in rows], [seen] * len(rows) if seen else []),
    U63, U63, ROWS, st.binary(max_size=5),
)  # fmt: skip
BATCHES: st.SearchStrategy[WriteBatch] = PUT_BATCHES | st.builds(
    CommandBatch, U63, U63, st.booleans(), st.lists(COMMANDS, max_size=5)
)
PAYLOADS = st.builds(EntryPayload, U63, st.lists(st.binary(max_size=20), max_size=5))
RESULTS = st.lists(st.builds(Result, st.integers(0, 3), U63, U63))
ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.binary(max_size=8) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
)


@given(BATCHES)
def test_a_batch_round_trips(batch: WriteBatch) -> None:
    assert decode_batch(encode(batch)) == batch


@given(U63, st.lists(COMMANDS, min_size=1, max_size=5), st.booleans())
def test_the_shortest_encoding_of_a_batch_is_equivalent(client: int, commands: list[Command], atomic: bool) -> None:
    batch = batch_of(client, 3, commands, atomic=atomic)
    assert (batch.client, batch.answered_below, batch.atomic, batch.commands) == (client, 3, atomic, commands)
    assert (len(batch), batch.first, batch.last) == (len(commands), commands[0].sequence, commands[-1].sequence)


@given(PUT_BATCHES)
def test_a_batch_of_puts_by_columns_has_the_properties_of_its_commands(puts: PutBatch) -> None:
    general = CommandBatch(puts.client, puts.answered_below, False, puts.commands)
    assert len(puts) == len(general) and puts.keys == general.keys
    if puts.keys:
        assert (puts.first, puts.last) == (general.first, general.last)
        assert (puts.is_unconditional_write, puts.frees_space) == (general.is_unconditional_write, general.frees_space)
        assert (batch_of(puts.client, 0, puts.commands)) == puts
        reported = []
        for batch in (puts, general):
            try:
                batch.check(10)
            except KvError as error:
                reported.append(str(error))
        assert reported == [] or reported[0] == reported[1]


@pytest.mark.parametrize(
    "odd",
    [
        Command(8, Kind.DELETE, b"k"),
        Command(8, Kind.PUT, b"k", b"v", Condition.ABSENT),
        Command(9, Kind.PUT, b"k", b"v"),
        Command(8, Kind.PUT, b"k", b"v", timestamp=5),
    ],
)
def test_any_other_command_makes_a_general_batch(odd: Command) -> None:
    plain = Command(7, Kind.PUT, b"k", b"v")
    assert isinstance(batch_of(1, 0, [plain]), PutBatch)
    assert isinstance(batch_of(1, 0, [plain, odd]), CommandBatch)
    assert isinstance(batch_of(1, 0, [plain], atomic=True), CommandBatch)


def test_columns_of_different_lengths_are_malformed() -> None:
    with pytest.raises(MalformedFrame, match="2 keys with 1 values"):
        decode_batch(msgspec.msgpack.encode([1, 5, 0, 7, [b"a", b"b"], [b"v"]]))
    with pytest.raises(MalformedFrame, match="1 keys with 2 contexts"):
        decode_batch(msgspec.msgpack.encode([1, 5, 0, 7, [b"a"], [b"v"], [b"", b""]]))


def test_a_run_is_equivalent_to_its_results() -> None:
    run = TimestampRun(70, 3)
    assert decode_results(encode(run)) == [Result(0, 70), Result(0, 71), Result(0, 72)]
    assert list(run) == [(0, 70), (0, 71), (0, 72)] and len(run) == 3
    assert decode_results(encode(TimestampRun(70, 2, [b"x", b"y"]))) == [
        Result(0, 70, 70, b"x"),
        Result(0, 71, 71, b"y"),
    ]


@given(PAYLOADS)
def test_an_entry_round_trips_with_its_batches_unchanged(payload: EntryPayload) -> None:
    assert decode_payload(encode(payload)) == payload


@given(RESULTS)
def test_results_round_trip(results: list[Result]) -> None:
    assert decode_results(encode(results)) == results


def test_results_may_be_encoded_as_plain_tuples_with_or_without_trailing_fields() -> None:
    assert decode_results(encode([(0, 5), (2, 7, 9)])) == [Result(0, 5, 0), Result(2, 7, 9)]


@given(st.binary() | ANYTHING.map(msgspec.msgpack.encode))
def test_garbage_is_malformed_or_decodes_to_a_valid_batch(data: bytes) -> None:
    """Only MalformedFrame is raised, and what is accepted encodes to the same batch."""
    for decode in (decode_batch, decode_results):
        try:
            meant = decode(data)
        except MalformedFrame as error:
            assert str(error).startswith("not a ")
        else:
            assert decode(encode(meant)) == meant


@given(BATCHES, st.data())
def test_a_cut_batch_is_malformed(batch: WriteBatch, data: st.DataObject) -> None:
    whole = encode(batch)
    with pytest.raises(MalformedFrame, match="not a command batch"):
        decode_batch(whole[: data.draw(st.integers(0, len(whole) - 1))])


def test_older_bytes_without_the_new_fields_still_decode() -> None:
    old = msgspec.msgpack.encode([0, 1, 0, False, [[1, 0, b"key"]]])
    assert decode_batch(old).commands == [Command(1, 0, b"key")]


def test_bytes_with_fields_of_a_newer_version_still_decode() -> None:
    new = msgspec.msgpack.encode([0, 1, 0, False, [[1, 0, b"key", b"", 0, 0, b"", 5, 0, "new"]], "newer"])
    assert decode_batch(new).commands == [Command(1, 0, b"key", ttl_ms=5)]


REFUSED: list[tuple[Command, type[KvError], str]] = [
    (Command(1, Kind.PUT, b""), EmptyKey, "at least one byte"),
    (Command(1, Kind.PUT, b"k" * (KEY_BYTES_MAX + 1)), KeyTooLarge, "481 bytes, at most 480"),
    (Command(1, Kind.PUT, b"k", b"v" * 11), ValueTooLarge, "11 bytes, this keyspace allows 10"),
    (Command(1, 99, b"k"), InvalidRequest, "kind 99 with condition 0 does not exist"),
    (Command(1, Kind.UPDATE, b"k", b"v"), InvalidRequest, "not a CRDT update"),
    (Command(1, -1, b"k"), InvalidRequest, "kind -1"),
    (Command(1, Kind.PUT, b"k", b"", 3), InvalidRequest, "condition 3"),
    (Command(1, Kind.PUT, b"k", ttl_ms=-1), InvalidRequest, "a ttl of -1 ms"),
    (Command(1, Kind.PUT, b"k", ttl_ms=TTL_MS_MAX + 1), InvalidRequest, "ten years"),
    (Command(1, Kind.DELETE, b"k", ttl_ms=1), InvalidRequest, "only puts and edits have one"),
]


@pytest.mark.parametrize(("command", "kind", "words"), REFUSED)
def test_invalid_batches_are_refused(command: Command, kind: type[KvError], words: str) -> None:
    with pytest.raises(kind, match=words) as caught:
        check_command(command, value_bytes_max=10)
    assert caught.value.definite


def test_the_limits_themselves_are_allowed() -> None:
    check_command(Command(0, Kind.PUT, b"k" * KEY_BYTES_MAX, b"v" * 10, Condition.TIMESTAMP, 1), value_bytes_max=10)
    check_key(b"\0")


@pytest.mark.parametrize("sequence", [-1, -(1 << 63), 1 << 64])
def test_an_operation_number_that_no_row_could_hold_is_refused(sequence: int) -> None:
    """It would pass the log and then stop every replica at the same entry."""
    with pytest.raises(InvalidRequest, match="operation number"):
        check_command(Command(sequence, Kind.PUT, b"k"), value_bytes_max=10)
