"""Too many disks went back in time: nothing is deleted, and what is there can be accepted."""

from copy import deepcopy

from kvstore.core.ids import NodeId
from kvstore.node.requests import Found, ReadRequest, Written
from kvstore.node.storage.rollback import accept
from tests.node.three_nodes import Trio

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def test_a_majority_of_older_disks_waits_until_they_are_accepted() -> None:
    trio = Trio(single_groups=True)
    trio.run(3_000)
    assert isinstance(trio.answer(trio.leader_of(b"k"), trio.put(b"k", b"old")), Written)
    trio.run(5_000)  # what it has applied is in its rows
    copies = {name: deepcopy(trio.engines[name]) for name in (N2, N3)}
    for number in range(20):
        assert isinstance(trio.answer(trio.leader_of(b"k"), trio.put(b"k%d" % number, b"new")), Written)
    trio.run(200)
    for name, copy in copies.items():
        trio.crash(name)
        trio.engines[name] = copy
    for name in copies:
        trio.start(name)
    trio.run(5_000)
    assert set(trio.behind) == {N2, N3}
    group = trio.group_of(b"k")
    assert all(trio.nodes[name].groups.get(group).group_metadata.voter_status for name in copies)  # type: ignore[union-attr]
    trio.crash(N2)  # one is enough: it votes for the node that has everything, and the other one recovers
    assert group in accept(trio.engines[N2])
    trio.start(N2)
    trio.run(8_000)
    assert not any(trio.nodes[name].groups.get(group).group_metadata.voter_status for name in trio.names)  # type: ignore[union-attr]
    answer = trio.answer(trio.leader_of(b"k"), ReadRequest(group, [b"k"]))
    assert isinstance(answer, Found) and b"old" in answer.versions
