"""Versions of a key: what a write replaces, what a merge keeps, and the laws of merging."""

from itertools import combinations, count, permutations, product, starmap
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.clocks.causality import (
    EMPTY_VERSIONS,
    Context,
    Dot,
    Sibling,
    Versions,
    after_write,
    as_single_writes,
    context_before,
    context_for_writer,
    covers,
    fully_expired_at,
    includes,
    joined,
    lacks_named_write,
    merged,
    newest_only,
    single_writes,
    vector_part,
    with_single_write,
    without_expired,
)
from kvstore.clocks.encoding import (
    decode,
    decode_context,
    encode,
    encode_context,
    encode_replacing_all,
    encoded_context_of,
    has_context,
    have_single_sibling,
    single_sibling,
    visible_at,
)
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis

ACTORS = 3


class Replicas:
    """Three replicas that write, read and merge at random, so that all their states are reachable ones."""

    def __init__(self) -> None:
        self.known = [EMPTY_VERSIONS] * ACTORS
        self.numbers = count(1)
        self.read = EMPTY_VERSIONS

    def write(self, at: int, context_of: int | None, value: bytes | None, expires: int = 0) -> None:
        context = {} if context_of is None else self.known[context_of].context
        number = next(self.numbers)
        sibling = Sibling(at + 1, number, number, value, expires=expires if value is not None else 0)
        self.known[at] = after_write(self.known[at], sibling, context)

    def merge(self, at: int, other: int) -> None:
        self.known[at] = merged(self.known[at], self.known[other])


@st.composite
def three(draw: st.DrawFn) -> list[Versions]:
    """The versions of a key on three replicas after some writes and merges."""
    replicas = Replicas()
    one = st.integers(0, ACTORS - 1)
    for _ in range(draw(st.integers(0, 12))):
        if draw(st.booleans()):
            value, expires = draw(st.none() | st.binary(max_size=2)), draw(st.sampled_from((0, 0, 5, 9)))
            replicas.write(draw(one), draw(st.none() | one), value, expires)
        else:
            replicas.merge(draw(one), draw(one))
    return replicas.known


@given(three())
def test_merging_is_commutative_associative_and_idempotent(known: list[Versions]) -> None:
    one, two, other = known
    assert merged(one, two) == merged(two, one)
    assert merged(merged(one, two), other) == merged(one, merged(two, other))
    assert merged(one, one) == one
    assert merged(merged(one, two), two) == merged(one, two)


@given(three())
def test_a_merge_covers_both_contexts(known: list[Versions]) -> None:
    both = merged(known[0], known[1])
    assert both.context == joined(known[0].context, known[1].context)
    assert all(covers(both.context, sibling.dot) for sibling in both.siblings)
    dots = {sibling.dot for sibling in (*known[0].siblings, *known[1].siblings)}
    assert {sibling.dot for sibling in both.siblings} <= dots
    assert list(both.siblings) == sorted(both.siblings, key=lambda each: each.dot)


@given(three())
def test_a_write_that_only_one_side_has_seen_stays(known: list[Versions]) -> None:
    one, two = known[0], known[1]
    for sibling in one.siblings:
        if not covers(two.context, sibling.dot):
            assert sibling in merged(one, two).siblings


@given(three())
def test_a_merge_that_adds_nothing_gives_the_same_object(known: list[Versions]) -> None:
    both = merged(known[0], known[1])
    assert merged(both, known[0]) is both and merged(both, known[1]) is both


@given(three(), st.integers(0, ACTORS - 1))
def test_the_context_given_to_a_writer_covers_its_write_and_no_other_sibling(known: list[Versions], at: int) -> None:
    mine = Dot(at + 1, 100)
    after = after_write(known[at], Sibling(*mine, 1, b"mine"), {})
    seen = context_for_writer(after, mine)
    assert [each.dot for each in after.siblings if covers(seen, each.dot)] == [mine]
    assert includes(after.context, seen)


class Clients(Replicas):
    """Writers that put with the context from a put or a read, and the plain set of writes that it covers."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[Dot] = []
        self.tokens: list[tuple[Context, set[Dot], Dot | None]] = [({}, set(), None)]
        """Contexts, each with the writes that it may replace and the write that returned it."""

    def put(self, at: int, token: int) -> None:
        context, may_replace, last = self.tokens[token % len(self.tokens)]
        before, dot = self.known[at], Dot(at + 1, next(self.numbers))
        after = self.known[at] = after_write(before, Sibling(*dot, dot.counter, b""), context)
        left = {each.dot for each in after.siblings}
        assert {each.dot for each in before.siblings} - left <= may_replace
        assert last not in left or not covers(before.context, last), "no read finds a value beside what replaced it"
        self.written.append(dot)
        self.tokens.append((context_for_writer(after, dot), self._covered(after) - left | {dot}, dot))

    def get(self, at: int) -> None:
        self.tokens.append((self.known[at].context, self._covered(self.known[at]), None))

    def _covered(self, known: Versions) -> set[Dot]:
        return {dot for dot in self.written if covers(known.context, dot)}


@given(st.lists(st.tuples(st.sampled_from(("put", "put", "get", "merge")), st.integers(0, 2), st.integers(0, 30))))
def test_puts_with_the_last_context_replace_what_their_client_had_seen(steps: list[tuple[str, int, int]]) -> None:
    clients = Clients()
    for step, at, other in steps:
        match step:
            case "put":
                clients.put(at, other)
            case "get":
                clients.get(at)
            case _:
                clients.merge(at, other % ACTORS)
        assert all(actor > 0 for known in clients.known for actor in known.context), "what is known is a plain vector"


DOTTED = st.dictionaries(st.integers(-3, 3).filter(bool), st.integers(1, 5))


@given(DOTTED, DOTTED)
def test_contexts_are_compared_like_the_sets_they_stand_for(one: Context, other: Context) -> None:
    sets = [
        {Dot(a, c) for a in (1, 2, 3) for c in range(1, 6) if covers(context, Dot(a, c))} for context in (one, other)
    ]
    assert sets[0] >= sets[1] or not includes(one, other)
    assert includes(one, one)


@given(three())
def test_versions_round_trip(known: list[Versions]) -> None:
    for versions in known:
        assert decode(encode(versions)) == versions
        assert decode_context(encode_context(versions.context)) == versions.context


@given(three())
def test_a_single_sibling_is_found_without_decoding_the_rest(known: list[Versions]) -> None:
    alone = [len(each.siblings) == 1 and not each.siblings[0].expires for each in known]
    assert [single_sibling(encode(each)) for each in known] == [
        each.siblings[0] if only else None for each, only in zip(known, alone, strict=True)
    ]
    assert have_single_sibling(map(encode, known)) == all(alone)


@given(three(), st.binary(max_size=30))
def test_a_context_that_covers_all_siblings_replaces_them_without_a_merge(known: list[Versions], value: bytes) -> None:
    writes = [Sibling(77, number, 5, value, 1, number) for number in range(1, 4)]
    contexts = [encode_context(each.context) for each in known]
    after = [after_write(*each) for each in zip(known, writes, [each.context for each in known], strict=True)]
    expected = [encode(each) for each in after], [encode_context(each.context) for each in after]
    assert encode_replacing_all(contexts, writes) == expected
    for one, data in zip(known, map(encode, known), strict=True):
        assert encoded_context_of(data) == encode_context(one.context)
        assert [has_context(data, context) for context in contexts] == [one.context == each.context for each in known]


def test_damaged_contexts_replace_nothing() -> None:
    with pytest.raises(Corruption):
        encode_replacing_all([encode_context({1: 70_000})[:-1]], [Sibling(1, 70_001, 0, b"")])
    with pytest.raises(Corruption):
        encoded_context_of(b"")


def test_equal_versions_have_equal_bytes() -> None:
    sibling = Sibling(1, 1, 5, b"v")
    assert encode(Versions({1: 1, 2: 3}, (sibling,))) == encode(Versions({2: 3, 1: 1}, (sibling,)))


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x90", encode(EMPTY_VERSIONS)[:-1], b"\x92\x90\x91\x01"])
def test_damaged_bytes_are_reported(data: bytes) -> None:
    with pytest.raises(Corruption):
        decode(data)


def test_a_write_replaces_what_its_client_had_seen_and_nothing_else() -> None:
    first = after_write(EMPTY_VERSIONS, Sibling(1, 1, 1, b"a"), {})
    blind = after_write(first, Sibling(1, 2, 2, b"b"), {})
    assert blind.values == [b"a", b"b"]
    seeing = after_write(blind, Sibling(1, 3, 3, b"c"), first.context)
    assert seeing.values == [b"b", b"c"]
    assert after_write(seeing, Sibling(1, 4, 4, None), seeing.context).is_deleted


def test_a_dot_is_used_once() -> None:
    first = after_write(EMPTY_VERSIONS, Sibling(1, 1, 1, b"a"), {})
    with pytest.raises(AssertionError, match="used already"):
        after_write(first, Sibling(1, 1, 2, b"b"), {})


def test_two_attempts_of_one_operation_are_shown_as_one() -> None:
    here = after_write(EMPTY_VERSIONS, Sibling(1, 7, 1, b"x", 5, 9), {})
    there = after_write(EMPTY_VERSIONS, Sibling(2, 3, 2, b"x", 5, 9), {})
    both = merged(here, there)
    assert [each.dot for each in both.siblings] == [(1, 7), (2, 3)] and both == merged(there, here)
    assert [each.dot for each in both.writes] == [(2, 3)] and both.values == [b"x"]
    assert context_for_writer(both, Dot(1, 7)) == context_for_writer(both, Dot(2, 3)) == {1: 7, 2: 3}
    assert not newest_only(both).siblings[1:]


def test_a_blind_put_beside_an_older_sibling_of_the_same_node_is_replaced_by_the_next() -> None:
    """The most usual loop: put, put with the returned context …"""
    known = after_write(EMPTY_VERSIONS, Sibling(1, 1, 1, b"old"), {})
    context: Context = {}
    for counter in range(2, 6):
        known = after_write(known, Sibling(1, counter, counter, b"%d" % counter), context)
        context = context_for_writer(known, Dot(1, counter))
        assert known.values == [b"old", b"%d" % counter] and len(context) == 1
    assert decode_context(encode_context(context)) == context == {-1: 5}


def test_a_context_without_a_write_does_not_replace_its_twin() -> None:
    here = after_write(EMPTY_VERSIONS, Sibling(1, 7, 1, b"x", 5, 9), {})
    there = after_write(EMPTY_VERSIONS, Sibling(2, 3, 2, b"x", 5, 9), {})
    after = after_write(merged(here, there), Sibling(3, 1, 3, b"y", 6, 1), {})
    context = context_for_writer(after, Dot(3, 1))
    replaced = after_write(here, Sibling(3, 2, 4, b"z", 6, 2), context)
    assert merged(replaced, after).values == [b"x", b"z"]


def test_the_last_writer_wins() -> None:
    one = after_write(EMPTY_VERSIONS, Sibling(1, 1, 9, b"late"), {})
    two = after_write(EMPTY_VERSIONS, Sibling(2, 1, 4, b"early"), {})
    winner = newest_only(merged(one, two))
    assert winner.values == [b"late"] and winner.context == {1: 1, 2: 1}
    assert newest_only(one) is one


@given(three(), st.sampled_from((4, 5, 9, 10)))
def test_a_reader_finds_nothing_from_the_reported_instant(known: list[Versions], wall: int) -> None:
    for one in known:
        there = decode(visible_at(encode(one), Millis(wall)))
        gone = fully_expired_at(one)
        assert there.is_deleted == (gone is not None and gone <= wall)
        assert there.context == one.context and [each.dot for each in there.siblings] == [e.dot for e in one.siblings]
        assert all(each.value is None or not 0 < each.expires <= wall for each in there.siblings)


def test_the_encoding_without_expiry_is_stable() -> None:
    old = bytes.fromhex("9291920102919601020ac4017600" + "00")
    assert encode(Versions({1: 2}, (Sibling(1, 2, 10, b"v"),))) == old
    assert decode(old).siblings[0].expires == 0


def test_the_time_at_which_a_key_has_fully_expired() -> None:
    tombstone, value = Sibling(1, 1, 1, None), Sibling(2, 1, 2, b"v")
    short, long = Sibling(3, 1, 3, b"v", expires=7), Sibling(4, 1, 4, b"v", expires=9)
    assert fully_expired_at(EMPTY_VERSIONS) == 0 and fully_expired_at(Versions({1: 1}, (tombstone,))) == 0
    assert fully_expired_at(Versions({1: 1, 3: 1, 4: 1}, (tombstone, short, long))) == 9
    assert fully_expired_at(Versions({2: 1, 3: 1}, (value, short))) is None


def lww_replicas(rng: Random, *, with_contexts: bool) -> tuple[list[Versions], int]:
    """Last-writer-wins replicas with skewed clocks, and the largest timestamp that was written."""
    known = [EMPTY_VERSIONS] * ACTORS
    read: Context = {}
    largest = 0
    for number in range(1, 25):
        at = rng.randrange(ACTORS)
        match rng.choice(("read", "write", "write", "merge")):
            case "read":
                read = known[at].context
            case "write":
                above = max((sibling.timestamp for sibling in known[at].siblings), default=0) + 1
                sibling = Sibling(at + 1, number, max(above, number + rng.choice((0, 10))), b"")
                known[at] = newest_only(after_write(known[at], sibling, read if with_contexts else {}))
                largest = max(largest, sibling.timestamp)
            case _:
                known[at] = newest_only(merged(known[at], rng.choice(known)))
    return known, largest


def outcomes(known: list[Versions]) -> set[tuple[Sibling, ...]]:
    """Return the versions of a key for each order in which the replicas merge."""
    return {newest_only(merged(newest_only(merged(a, b)), c)).siblings for a, b, c in permutations(known)}


def test_where_the_last_writer_wins_the_order_of_merges_does_not_matter() -> None:
    for seed in range(300):
        known, largest = lww_replicas(Random(seed), with_contexts=False)
        ((only,),) = outcomes(known)
        assert only.timestamp == largest


def test_last_writer_wins_cannot_be_combined_with_contexts() -> None:
    """Otherwise the order of merges would matter, and all values could be lost."""
    results = [outcomes(lww_replicas(Random(seed), with_contexts=True)[0]) for seed in range(3_000)]
    assert any(len(result) > 1 for result in results)
    assert any(() in result for result in results)


def test_of_two_copies_of_a_write_the_later_renewal_stays_and_then_its_tombstone():
    oldest_first = [
        Sibling(1, 1, 5, b"v", expires=90),
        Sibling(1, 1, 5, None, expires=90),
        Sibling(1, 1, 5, b"v", expires=50, renewed=7),
    ]
    for earlier, later in combinations([Versions({1: 1}, (each,)) for each in oldest_first], 2):
        assert merged(earlier, later) == merged(later, earlier) == later


def test_a_restored_copy_of_a_write_does_not_replace_the_one_that_names_earlier_updates():
    named = Versions({1: 2}, (Sibling(1, 2, 0, b"set", earlier=bytes(48)),))
    restored = Versions({1: 2}, (Sibling(1, 2, 0, b"set"),))

    assert merged(named, restored) == merged(restored, named) == named


def test_a_merge_drops_a_replaced_sibling_beside_one_that_the_other_side_lacks():
    unseen, replaced = Sibling(1, 1, 0, b"unseen"), Sibling(2, 1, 0, b"replaced")
    assert merged(Versions({1: 1, 2: 1}, (unseen, replaced)), Versions({2: 1})).siblings == (unseen,)


@pytest.mark.parametrize("wall, left", [(0, [0, 1, 9]), (1, [0, 9]), (8, [0, 9]), (9, [0])])
def test_a_write_replaces_the_siblings_that_have_expired(wall, left):
    siblings = tuple(Sibling(1, 1 + expires, 0, b"v", expires=expires) for expires in (0, 1, 9))
    assert [each.expires for each in without_expired(Versions({1: 10}, siblings), wall).siblings] == left


@pytest.mark.parametrize("values, expected", [([], 0), ([None, None], 1), ([None, b"a"], 1), ([b"a", b"b"], 2)])
def test_tombstones_count_as_siblings_only_if_nothing_else_is_left(values, expected):
    siblings = tuple(Sibling(1, counter, 0, value) for counter, value in enumerate(values, 1))
    assert Versions({1: 2}, siblings).sibling_count == expected


@pytest.mark.parametrize("timestamp, expected", [(10, {}), (20, {1: 1}), (21, {1: 2, 2: 1})])
def test_the_context_before_a_timestamp_covers_no_sibling_from_then_on(timestamp, expected):
    siblings = (Sibling(1, 1, 10, b"a"), Sibling(1, 2, 20, b"b"), Sibling(2, 1, 20, b"c"))
    assert context_before(Versions({1: 2, 2: 1}, siblings), timestamp) == expected


def test_contexts_behave_like_the_sets_of_their_writes():
    vectors = [{}, {1: 1}, {1: 2}, {2: 1}, {1: 3, 2: 1}]
    contexts = [*vectors, with_single_write({1: 1}, Dot(1, 3)), as_single_writes({1: 2, 2: 1})]

    def writes(context):
        return {dot for dot in starmap(Dot, product((1, 2), (1, 2, 3))) if covers(context, dot)}

    assert writes(contexts[-1]) == {(1, 2), (2, 1)}
    for one, other in product(contexts, contexts):
        assert writes(other) == writes(vector_part(other)) | set(single_writes(other))
        if one in vectors:
            assert includes(one, other) == (writes(one) >= writes(other))
            assert writes(joined(one, other)) == writes(one) | writes(vector_part(other))
            assert lacks_named_write(Versions(one), other) != writes(one).issuperset(single_writes(other))


def test_a_writer_gets_what_was_replaced_but_not_the_value_that_has_beaten_its_own():
    after = Versions({1: 1, 2: 1}, (Sibling(2, 1, 9, b"newer"),))
    assert context_for_writer(after, Dot(1, 1)) == {1: 1}
