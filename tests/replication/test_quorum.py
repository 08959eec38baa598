"""Quorum arithmetic agrees with etcd's vectors and with a brute-force reference."""

import re
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.replication.quorum import EVERYTHING, VoteResult, majority, reached_by_majority, verdict
from tests.support.outside_data.cases import published

VERDICTS = {"VoteWon": VoteResult.WON, "VoteLost": VoteResult.LOST, "VotePending": VoteResult.PENDING}


def cases_of_etcd(file, argument):
    """Return the number of voters, the values of an argument, and the last line of the answer, for each command.

    A command is followed by a line of dashes, and its answer by an empty line. Joint configurations have other files.
    """
    text = published("etcd_raft", f"quorum/testdata/{file}").read_text(encoding="utf-8")
    cases = []
    for command, answer in re.findall(r"^(.+)\n----\n((?:.+\n?)+)", text, re.MULTILINE):
        lists = {name: re.findall(r"\w+", items) for name, items in re.findall(r"(\w+)=\((.*?)\)", command)}
        cases.append((len(lists.get("cfg", ())), lists.get(argument, []), answer.splitlines()[-1]))

    assert len(cases) == text.count("----") > 0
    return cases


def test_commit_indexes_agree_with_etcd() -> None:
    for voters, indexes, answer in cases_of_etcd("majority_commit.txt", "idx"):
        acked = [0 if index == "_" else int(index) for index in indexes]
        assert len(acked) == voters
        assert reached_by_majority(acked) == (EVERYTHING if answer.endswith("∞") else int(answer)), indexes


def test_votes_agree_with_etcd() -> None:
    for voters, votes, answer in cases_of_etcd("majority_vote.txt", "votes"):
        assert verdict(votes.count("y"), votes.count("n"), voters) == VERDICTS[answer], votes


@given(st.lists(st.integers(0, 20), min_size=1, max_size=9))
def test_the_index_of_a_majority_equals_that_of_the_reference(values: list[int]) -> None:
    """The largest number that more than half of the values are at least."""
    slow = max(number for number in range(21) if sum(value >= number for value in values) * 2 > len(values))
    assert reached_by_majority(values) == slow


@pytest.mark.parametrize("voters", range(8))
def test_verdicts_equal_those_of_the_reference(voters: int) -> None:
    """Won if every way the rest may vote wins, lost if none does."""
    for yes in range(voters + 1):
        for no in range(voters - yes + 1):
            endings = [yes + sum(rest) for rest in product((0, 1), repeat=voters - yes - no)]
            wins = [count * 2 > voters or voters == 0 for count in endings]
            slow = VoteResult.WON if all(wins) else VoteResult.PENDING if any(wins) else VoteResult.LOST
            assert verdict(yes, no, voters) is slow, (yes, no, voters)


def test_any_two_majorities_intersect() -> None:
    for voters in range(1, 10):
        assert 2 * majority(voters) > voters
