"""The log: its invariants, log matching, eviction, and which entries count as persisted."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.core.errors import Corruption
from kvstore.core.ids import Index, Term
from kvstore.data_model.log_entries import LOG_START, Entry, LogPosition
from kvstore.replication.raft.log import Log


def entries(first: int, *terms: int) -> list[Entry]:
    return [Entry(Term(term), Index(index), b"x") for index, term in enumerate(terms, first)]


def end(index: int, term: int) -> LogPosition:
    return LogPosition(Term(term), Index(index))


def log(*terms: int, start: LogPosition = LOG_START) -> Log:
    return Log(start, entries(start.index + 1, *terms))


def test_the_log_begins_with_what_is_on_disk() -> None:
    fresh = log(1, 1, 2)
    assert (fresh.last, fresh.persisted, fresh.term_at(Index(2)), fresh.term_at(Index(4))) == (end(3, 2), 3, 1, None)


def test_gaps_and_falling_terms_are_internal_errors() -> None:
    with pytest.raises(AssertionError, match="gap"):
        log(1).extend(entries(3, 1))
    with pytest.raises(AssertionError, match="never fall"):
        log(2).extend(entries(2, 1))
    with pytest.raises(AssertionError, match="not consecutive"):
        log(1).extend([*entries(2, 1), *entries(4, 1)])


def test_batches_are_limited_in_bytes_but_never_empty() -> None:
    batch = log(1, 1, 1, 1).batch_after(Index(1), 2)
    assert batch == (tuple(entries(2, 1, 1)), 2)
    assert log(1, 1, 1).batch_after(Index(0), 0) == (tuple(entries(1, 1)), 1)
    assert log(1).batch_after(Index(1), 9) == ((), 0)


def test_compacting_keeps_the_rest() -> None:
    some = log(1, 1, 2, 2)
    some.compact(Index(3))
    assert (some.start, some.last, some.term_at(Index(3)), some.term_at(Index(2))) == (end(3, 2), end(4, 2), 2, None)
    some.compact(Index(1))
    assert some.start == end(3, 2)


def test_completions_of_the_disk_count_in_their_order() -> None:
    some = log(1)
    some.extend(entries(2, 1))
    some.extend(entries(3, 1))
    assert some.persisted == 1
    assert some.on_persisted(end(2, 1)) and some.persisted == 2
    assert not some.on_persisted(end(2, 1)), "that write was reported already"
    assert some.on_persisted(end(3, 1)) and some.persisted == 3


def test_the_last_of_several_writes_stands_for_all() -> None:
    some = log(1)
    some.extend(entries(2, 1))
    some.extend(entries(3, 1))
    assert some.on_persisted(end(3, 1)) and some.persisted == 3


def test_a_write_that_another_will_undo_does_not_count() -> None:
    some = log(1)
    some.extend(entries(2, 1, 1))
    some.truncate(Index(2))
    some.extend(entries(2, 2))
    some.on_persisted(end(3, 1))
    assert some.persisted == 1
    assert some.on_persisted(end(2, 2)) and some.persisted == 2


def test_an_entry_that_left_and_came_back_counts_from_its_second_write() -> None:
    some = log(1)
    some.extend(entries(2, 1))  # 2@1 …
    some.truncate(Index(2))
    some.extend(entries(2, 2))  # … is replaced by 2@2 …
    some.truncate(Index(2))
    some.extend(entries(2, 1, 3))  # … and comes back
    assert not some.on_persisted(end(2, 1)), "the disk has 2@1, and is about to delete it"
    assert not some.on_persisted(end(2, 2))
    assert some.on_persisted(end(3, 3)) and some.persisted == 3


def test_after_a_snapshot_nothing_is_persisted_until_the_disk_reports_it() -> None:
    some = log(1, 1)
    some.install(end(5, 2))
    assert (some.start, some.last, some.persisted) == (end(5, 2), end(5, 2), 0)
    assert some.is_pending(end(5, 2))
    assert some.on_persisted(end(5, 2)) and some.persisted == 5
    assert not some.is_pending(end(5, 2))


def test_after_a_snapshot_an_equal_log_stays() -> None:
    some = log(1, 1, 2)
    some.install(end(2, 1))
    assert (some.start, some.last, some.persisted) == (end(2, 1), end(3, 2), 3)


def test_a_snapshot_behind_the_log_confirms_the_entries_written_before_it() -> None:
    """Both are in one transaction: the disk reports the last write, the snapshot, and has the entries too."""
    some = log(1, 1)
    some.extend(entries(3, 1, 1))
    some.install(end(2, 1))
    assert some.persisted == 2
    assert some.on_persisted(end(2, 1)) and some.persisted == 4


terms = st.lists(st.integers(0, 2), min_size=1, max_size=12).map(
    lambda steps: [1 + sum(steps[: position + 1]) for position in range(len(steps))]
)


@given(terms, st.integers(0, 14), st.integers(0, 25))
def test_the_match_point_equals_that_of_the_reference(mine: list[int], index: int, term: int) -> None:
    """Return the last own entry that is not above that index and not of a later term."""
    some = log(*mine)
    fits = [(i, t) for i, t in enumerate([0, *mine]) if i <= index and t <= term]
    assert some.last_possible_match(end(index, term)) == end(*fits[-1])


@given(terms, terms)
def test_two_logs_match_within_one_probe_per_term(mine: list[int], yours: list[int]) -> None:
    """The leader probes at its end; the hint of each rejection gives the next probe, as in `append.py`."""
    leader, follower = log(*mine), log(*yours)
    questions, requested = 0, leader.last
    while not follower.has(requested):
        questions += 1
        hint = follower.last_possible_match(requested)
        requested = leader.last_possible_match(hint)
    assert leader.has(requested)
    assert questions <= len(set(mine)) + len(set(yours))


def test_a_match_point_before_the_start_is_not_the_start() -> None:
    """The own start has a later term than the other log there. Compacted entries cannot be compared, so the hint is
    lower.
    """
    assert log(5, start=end(4, 5)).last_possible_match(end(4, 1)).index == 3
    assert log(5, start=end(4, 1)).last_possible_match(end(6, 1)) == end(4, 1)


def stored_log(written: list[Entry], disk: list[Entry]) -> Log:
    return Log(LOG_START, written, lambda after, count: disk[after : after + count])


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(0, 9)), min_size=1, max_size=12), st.data())
def test_a_log_with_evicted_entries_behaves_like_one_in_memory(drawn, data) -> None:
    terms, sizes = sorted(term for term, _ in drawn), [size for _, size in drawn]
    disk = [Entry(term, at + 1, bytes(size)) for at, (term, size) in enumerate(zip(terms, sizes, strict=True))]
    whole, evicting = Log(LOG_START, disk), stored_log(disk, disk)
    for _ in range(3):
        indexes = st.integers(whole.start.index, len(disk))
        evicting.evict(upto := data.draw(indexes), data.draw(st.integers(0, 5)), data.draw(st.integers(0, 20)))
        for each in (whole, evicting):
            each.compact(upto // 2)
        assert (evicting.start, evicting.last) == (whole.start, whole.last)
        for after in range(whole.start.index, len(disk) + 1):
            assert evicting.term_at(after) == whole.term_at(after)
            assert evicting.batch_after(after, 10) == whole.batch_after(after, 10)
            assert evicting.last_possible_match(end(after, 2)) == whole.last_possible_match(end(after, 2))
            for upto in range(after, len(disk) + 1):
                assert evicting.between(after, upto) == disk[after:upto]
                assert list(evicting.sizes(after, upto)) == sizes[after:upto]


@pytest.mark.parametrize(
    ("upto", "entries_kept", "bytes_kept", "evicted"), [(5, 2, 9, 3), (5, 9, 1, 4), (2, 0, 0, 2), (5, 9, 9, 0)]
)
@pytest.mark.detects("evict-only-what-is-flushed")
def test_eviction_keeps_the_end_within_both_limits_and_all_that_is_not_flushed(upto, entries_kept, bytes_kept, evicted):
    five = stored_log(entries(1, 1, 1, 1, 1, 1), entries(1, 1, 1, 1, 1, 1))
    five.evict(upto, entries_kept, bytes_kept)
    assert five.evicted == evicted and five.entries == entries(1, 1, 1, 1, 1, 1)[evicted:]


@pytest.mark.parametrize(
    ("disk_terms", "evicted"), [((), 0), ((1,), 1), ((1, 1, 2), 3), ((1, 1, 1, 1, 1), 2), ((1, 1, 2, 2), 4)]
)
@pytest.mark.detects("evict-only-what-is-readable")
def test_entries_stay_in_memory_while_only_the_journal_has_them(disk_terms, evicted) -> None:
    written, disk = entries(1, 1, 1, 2, 2, 2), entries(1, *disk_terms)
    evicting = stored_log(written, disk)
    evicting.evict(5, 0, 0)
    assert evicting.evicted == evicted and evicting.between(0, 5) == written
    disk[:] = written
    evicting.evict(5, 0, 0)
    assert evicting.evicted == 5


def test_an_eviction_reads_only_recent_entries() -> None:
    written = entries(1, *[1] * 100)
    read = []
    evicting = Log(LOG_START, written, lambda after, count: read.append(after) or written[:97][after : after + count])
    evicting.evict(100, 50, 1_000)
    assert evicting.evicted == 50 and min(read) >= 90


@pytest.mark.parametrize("stored", [[], entries(1, 1), entries(1, 1, 1)], ids=["none", "too few", "another term"])
def test_other_entries_on_disk_than_those_evicted_are_damage(stored) -> None:
    disk = entries(1, 1, 2, 2)
    evicting = stored_log(disk, disk)
    evicting.evict(2, 0, 0)
    disk[:] = stored
    with pytest.raises(Corruption):
        evicting.between(0, 3)
    assert evicting.damaged_upto == 2
