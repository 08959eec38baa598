"""The coordinator of a two-phase commit, without nodes. Partition 1 is the primary; 2 and 3 are participants."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest, NotReady, TransactionConflict
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Result, encode
from kvstore.transactions.coordinator import Coordinator, Phase
from kvstore.transactions.locks import TransactionId
from kvstore.transactions.messages import Check, CommitRequest, Decision, DecisionQuery, FingerprintedBranch, decode_any

ID = TransactionId(9, 4)
FINGERPRINT = 77


def branch(partition, **fields):
    checks = [Check(b"first", 1), Check(b"key:%d" % partition, 1)]
    return replace(FingerprintedBranch(ID.client, 0, ID.sequence, 0, checks, [], [], fingerprint=FINGERPRINT), **fields)


def coordinator_of(*branches):
    return Coordinator.of(1, CommitRequest(ID.client, 0, ID.sequence, [(at, encode(each)) for at, each in branches]))


@pytest.fixture
def coordinator():
    return coordinator_of(*((partition, branch(partition)) for partition in (2, 1, 3)))


def decoded(requests):
    return {partition: decode_any(batch) for partition, batch in requests}


def answer(coordinator, partition, timestamp, status=Status.WRITTEN):
    return decoded(coordinator.on_answer(partition, Result(status, timestamp), coordinator.phase))


def decisions(committed):
    return dict.fromkeys((2, 3), Decision(*ID, committed, fingerprint=FINGERPRINT))


@pytest.mark.parametrize("first, second", list(permutations([(2, 500), (3, 900)])))
def test_the_commit_follows_the_latest_preparation(coordinator, first, second):
    assert list(coordinator.branches) == [1, 2, 3] and not coordinator.is_resumed
    assert decoded(coordinator.begin()) == {2: branch(2, primary=1), 3: branch(3, primary=1)}
    assert answer(coordinator, *first) == answer(coordinator, *first) == {}
    assert answer(coordinator, *second) == {1: branch(1, participants=[2, 3], prepared_at=900)}
    assert answer(coordinator, 2, 950) == {} and not coordinator.is_decided

    assert answer(coordinator, 1, 901) == decisions(901)
    assert coordinator.is_decided and coordinator.result == Result(Status.WRITTEN, 901)
    assert coordinator.give_up(NotReady()) == []

    for partition in (2, 2, 3):
        assert coordinator.phase is Phase.NOTIFYING
        answer(coordinator, partition, 902)
    assert coordinator.phase is Phase.DONE


@pytest.mark.parametrize("prepared, refusing", [((), 2), ((2,), 3), ((2, 3), 1)])
def test_any_refusal_aborts_and_names_its_key(coordinator, prepared, refusing):
    for partition in prepared:
        answer(coordinator, partition, 500)
    assert answer(coordinator, refusing, 1, Status.CONFLICT) == decisions(0)
    assert coordinator.result == Result(Status.CONFLICT, 1, context=b"key:%d" % refusing)

    for partition in (2, 3):
        coordinator.on_answer(partition, Result(Status.WRITTEN, 500), Phase.PREPARING)
    assert coordinator.phase is Phase.NOTIFYING, "a late preparation confirms no decision"


@pytest.mark.parametrize("error", [NotReady(), TransactionConflict()])
@pytest.mark.parametrize("status, committed", [(Status.WRITTEN, 901), (Status.ABORTED, 0)])
def test_the_primary_decides_after_the_coordinator_has_given_up(coordinator, error, status, committed):
    assert decoded(coordinator.give_up(error)) == {1: DecisionQuery(*ID, FINGERPRINT)}
    assert not coordinator.is_decided

    assert answer(coordinator, 1, committed, status) == decisions(committed)
    keeps_error = not committed and isinstance(error, NotReady)
    assert coordinator.result == (error if keeps_error else Result(status, committed))


def test_a_resumed_coordinator_repeats_the_decision():
    coordinator = Coordinator.resume(ID, 1, 901, [2, 3], FINGERPRINT)
    assert decoded(coordinator.notify()) == decisions(901)
    assert coordinator.is_resumed and coordinator.result == Result(Status.WRITTEN, 901)


@pytest.mark.parametrize(
    "others",
    [
        [],
        [(2, branch(2)), (2, branch(2))],
        [(2, branch(2, primary=1))],
        [(2, branch(2, participants=[1]))],
        [(2, branch(2, fingerprint=1))],
        [(2, DecisionQuery(*ID))],
    ],
)
def test_invalid_branches_are_refused(others):
    with pytest.raises(InvalidRequest):
        coordinator_of((1, branch(1)), *others)
