"""The merger: readers get one value, siblings are reduced, and a failing function changes nothing."""

import re
import runpy
import sys
from random import Random

import pytest

from kvstore.clocks.causality import (
    EMPTY_VERSIONS,
    Context,
    Sibling,
    Versions,
    after_write,
    context_for_writer,
    merged,
)
from kvstore.clocks.encoding import decode, encode
from kvstore.core.errors import MergeFunctionMissing, UnknownMergeFunction
from kvstore.core.ids import Millis
from kvstore.crdt.merge_functions.budget import STEPS_MAX, Failed
from kvstore.crdt.merge_functions.functions import json_union, lines, merge_function
from kvstore.crdt.merge_functions.merge_tree import MergeTree, PartialResults
from kvstore.crdt.merge_functions.merger import STEPS_MIN, MergeFunctionRegistry, Merger

NOW = Millis(1_000)


def siblings(*values: bytes | None, expires: int = 0) -> Versions:
    """Each by an actor of its own."""
    each = tuple(Sibling(n, 1, 10 + n, value, 7, n, expires) for n, value in enumerate(values, 1))
    return Versions({one.actor: 1 for one in each}, each)


def test_readers_get_one_value_with_the_context_of_all() -> None:
    merger, known = Merger(lines), siblings(b"tea", None, b"milk", b"tea")
    (one,) = decode(merger.merge_for_reader(encode(known), NOW)).siblings
    assert one == Sibling(4, 1, 14, b"milk\ntea\n", 7, 4), "the newest has what all come to"
    assert decode(merger.merge_for_reader(encode(known), NOW)).context == known.context
    assert (merger.merges, merger.failures) == (2, 0)


@pytest.mark.parametrize("values", [(), (b"tea",), (None,), (b"tea", None)])
def test_a_single_value_is_returned_unchanged(values: tuple[bytes | None, ...]) -> None:
    merger, record = Merger(lines), encode(siblings(*values))
    assert merger.merge_for_reader(record, NOW) is record and merger.merges == 0


def test_values_that_a_function_refuses_stay_and_are_counted() -> None:
    merger, record = Merger(lines), encode(siblings(b"tea", b"\xff"))
    assert merger.merge_for_reader(record, NOW) is record
    assert merger.failures == 1 and merger.last_failure.startswith("it raises UnicodeDecodeError")


def test_a_function_that_exits_does_not_end_the_node() -> None:
    def leave(one: bytes, other: bytes) -> bytes:
        raise SystemExit(1)

    with pytest.raises(Failed, match="raises SystemExit"):
        MergeTree(merge_function("leave")(leave), PartialResults()).merge([b"a", b"b"])


def test_the_lines_of_a_module_that_a_function_imports_are_not_counted(tmp_path, monkeypatch) -> None:
    (tmp_path / "large_library.py").write_text("TABLE = [(lambda: number)() for number in range(1_000)]\npick = max")
    (tmp_path / "lazy_merge.py").write_text(
        "lazy from large_library import pick\n"
        "def merge(one, other):\n"
        "    larger = pick(one, other)\n"
        "    while larger == b'endless': pass\n"
        "    return larger"
    )
    monkeypatch.syspath_prepend(tmp_path)

    def first_call(*values):
        monkeypatch.delitem(sys.modules, "large_library", raising=False)
        merge = runpy.run_path(str(tmp_path / "lazy_merge.py"))["merge"]
        return MergeTree(merge_function("lazy")(merge), PartialResults(), 100).merge(values)

    assert first_call(b"a", b"b") == b"b"
    with pytest.raises(Failed, match="does not terminate"):
        first_call(b"a", b"endless")


def test_a_merged_value_expires_with_the_last_of_its_parts() -> None:
    brief = siblings(b"tea", b"milk", expires=2_000)
    (one,) = decode(Merger(lines).merge_for_reader(encode(brief), NOW)).siblings
    assert one.expires == 2_000
    both = Versions({**brief.context, 9: 1}, (*brief.siblings, Sibling(9, 1, 5, b"jam")))
    (one,) = decode(Merger(lines).merge_for_reader(encode(both), NOW)).siblings
    assert one.expires == 0 and one.value == b"jam\nmilk\ntea\n"


# ── piles ────────────────────────────────────────────────────────────────────────────────────────────────────────────


class Replica:
    """A replica that takes writes to one key, as those of both modes do."""

    def __init__(self, actor: int) -> None:
        self.actor, self.counter, self.timestamp = actor, 0, 0
        self.known, self.merger = EMPTY_VERSIONS, Merger(lines)

    def put(self, value: bytes, context: Context) -> Context:
        """Write, and return the context that the client has afterwards."""
        self.timestamp += 1
        one = Sibling(self.actor, self.counter + 1, self.timestamp, value, self.actor, self.timestamp)
        after = after_write(self.known, one, context)
        seen = context_for_writer(after, one.dot)
        self.known = after
        self.counter = self.known.context[self.actor]
        return seen

    def values_read(self) -> list[bytes]:
        return decode(self.merger.merge_for_reader(encode(self.known), NOW)).values


@pytest.mark.parametrize(("function", "form"), [(lines, b"%d"), (json_union, b'{"%d": 1}')])
def test_as_many_siblings_as_a_key_can_have_are_merged_within_the_budget(function, form) -> None:
    known = siblings(*(form % number for number in range(1_000)))
    (value,) = decode(Merger(function).merge_for_reader(encode(known), NOW)).values
    assert set(re.findall(rb"\d+", value)) == {b"%d" % number for number in range(1_000)}


@pytest.mark.parametrize("seed", range(30))
def test_replicas_converge_on_all_that_was_written(seed: int) -> None:
    """Blind writes, writes that have seen their own, and replicas that merge at random times."""
    rng = Random(seed)
    replicas, written = [Replica(actor) for actor in (1, 2, 3)], set()
    for number in range(150):
        replica = rng.choice(replicas)
        if rng.random() < 0.2:
            replica.known = merged(replica.known, rng.choice(replicas).known)
        elif rng.random() < 0.5:
            replica.put(b"%03d\n" % number, {})
            written.add(number)
        else:
            context = dict(replica.known.context)
            (before,) = replica.values_read() or [b""]
            replica.put(b"%s%03d\n" % (before, number), context)
            written.add(number)
    everything = merged(merged(replicas[0].known, replicas[1].known), replicas[2].known)
    for replica in replicas:
        replica.known = merged(replica.known, everything)
    assert len({encode(replica.known) for replica in replicas}) == 1
    assert replicas[0].values_read() == [b"".join(b"%03d\n" % number for number in sorted(written))]


# ── functions that go on for ever ────────────────────────────────────────────────────────────────────────────────────


def test_a_function_that_keeps_timing_out_gets_a_small_budget() -> None:
    def hang(one: bytes, other: bytes) -> bytes:
        while other == b"poison":
            pass
        return max(one, other)

    merger = Merger(merge_function("hang")(hang))
    poison, sound = encode(siblings(b"a", b"poison")), encode(siblings(b"a", b"b"))
    for _ in range(15):
        assert merger.merge_for_reader(poison, NOW) is poison
    spent = merger.failed_steps
    assert merger.merge_for_reader(poison, NOW) is poison and merger.failed_steps == spent + STEPS_MIN
    assert decode(merger.merge_for_reader(sound, NOW)).values == [b"b"], "others are merged all the same"
    later = Millis(NOW + 60_000)
    merger.merge_for_reader(poison, later)
    assert merger.failed_steps == STEPS_MAX, "what is long ago is forgiven"


# ── which a node has ─────────────────────────────────────────────────────────────────────────────────────────────────


def test_a_missing_function_lists_the_available_ones_and_gives_advice() -> None:
    functions = MergeFunctionRegistry(refused={"cart@2": "it is not commutative"})
    functions.check("lines@1", "n1")
    with pytest.raises(UnknownMergeFunction) as unknown:
        functions.check("cart@1", "n1")
    assert "n1 has no merge function cart@1, only json-union@1, lines@1, longest@1; register it" in str(unknown.value)
    error = functions.missing("cart@2", "n1")
    assert isinstance(error, MergeFunctionMissing) and error.definite and error.retryable
    assert str(error).endswith("n1 has refused the merge function cart@2: it is not commutative")
