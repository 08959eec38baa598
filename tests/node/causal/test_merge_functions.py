"""Keyspaces with a merge function on whole nodes: nodes that have it serve clients, and others only store records."""

from collections.abc import Mapping
from random import Random

import pytest

from kvstore.clocks.causality import covers
from kvstore.clocks.encoding import decode_context
from kvstore.core.errors import MergeFunctionMissing, UnknownMergeFunction
from kvstore.core.ids import NodeId
from kvstore.crdt.merge_functions.functions import BUILT_IN, lines, merge_function
from kvstore.crdt.merge_functions.merger import MergeFunctionRegistry
from kvstore.data_model.commands import Command, Kind, PutBatch, batch_of, decode_results, encode
from kvstore.node.node import Node
from kvstore.node.peers.identity import Identity
from kvstore.node.step.requests import (
    AdminResult,
    CreateKeyspaceRequest,
    Failure,
    Found,
    OutcomeFound,
    OutcomeRequest,
    WriteRequest,
    Written,
)
from kvstore.partitioning.keyspaces import Settings
from tests.support.node.carts import N1, N2, N3, Carts
from tests.support.node.multileader import host, known, put
from tests.support.node.three_nodes import config_of


@merge_function("picky", form="text", samples=["a", "b"])
def picky(one: str, other: str) -> str:
    """Raises, or hangs, for some."""
    while "hang" in (one, other):
        pass
    return lines(one, other) if "raise" not in (one, other) else str(1 // 0)


class Merged(Carts):
    """Three nodes; some may have other functions than the rest."""

    def __init__(
        self, conflicts: str = "merge:picky@1", functions: Mapping[NodeId, MergeFunctionRegistry] | None = None
    ) -> None:
        self.functions = functions or {}
        super().__init__(conflicts=conflicts)

    def start(self, name: NodeId) -> None:
        self.boots += 1
        identity = Identity(name, self.incarnations[name], self.boots, self.manifests[name], may_found=True)
        config = config_of(name, self.count, **self.parts)
        functions = self.functions.get(name) or MergeFunctionRegistry((*BUILT_IN, picky))
        rng = Random(f"{name}{self.boots}")
        self.nodes[name] = Node(config, identity, self.engines[name], self.instant(), rng, functions)

    def context_after(self, at: NodeId, value: bytes, context: dict[int, int] | None = None) -> dict[int, int]:
        return decode_context(decode_results(self.write(at, b"k", value, context).results)[0].context)


@pytest.mark.detects("all-siblings-are-merged")
def test_readers_get_one_value_and_replace_all_of_it() -> None:
    carts = Merged()
    for name in carts.names:
        receipt = carts.write(name, b"k", name.encode()).receipt
        assert receipt.siblings == 1, "what needs no resolution is not returned as siblings"
    found = carts.read(N2, b"k")
    assert found.values == [b"n1\nn2\nn3\n"] and len(found.siblings) == 1
    answer = carts.try_to_read(N2, b"k")
    assert isinstance(answer, Found) and answer.receipt.siblings == 1
    carts.write(N3, b"k", b"bread", found.context)
    assert [carts.read(name, b"k").values for name in carts.names] == [[b"bread"]] * 3


def test_replicas_keep_siblings_whatever_the_function_does() -> None:
    carts = Merged()
    for value in (b"tea", b"raise", b"milk"):
        carts.write(N1, b"k", value)
    carts.run(500)
    assert len({carts.records(name) for name in carts.names}) == 1
    assert sorted(carts.read(N2, b"k").values) == [b"milk", b"raise", b"tea"]
    reported = carts.nodes[N2].status.report(carts.instant()).merge_functions["picky@1"]
    assert (reported.failures, reported.last_failure[:28]) == (1, "it raises ZeroDivisionError:")


def test_a_function_that_hangs_leaves_siblings_and_the_node_keeps_running() -> None:
    carts = Merged()
    carts.write(N1, b"k", b"tea")
    carts.write(N1, b"k", b"hang")
    assert sorted(carts.read(N1, b"k").values) == [b"hang", b"tea"]
    carts.write(N1, b"k", b"milk", carts.read(N1, b"k").context)
    assert carts.read(N3, b"k").values == [b"milk"]


def test_a_key_may_have_more_siblings_than_without_a_function() -> None:
    carts = Merged()
    written = [b"%03d" % number for number in range(150)]
    for number, value in enumerate(written):
        carts.write(carts.names[number % 3], b"k", value)
    carts.run(500)
    assert len(carts.read(N1, b"k").siblings) == 1
    assert carts.read(N2, b"k").values == [b"".join(value + b"\n" for value in written)]


@pytest.mark.detects("writers-have-not-seen-the-pile")
def test_a_write_beside_merged_siblings_replaces_nothing_that_it_has_not_seen() -> None:
    carts = Merged()
    for number in range(8):
        carts.write(N1, b"k", b"%d" % number)
    replica = carts.nodes[N1].replicas.leaderless_partition(carts.partition_id())
    assert replica is not None
    pile = replica.state.known(b"k").siblings
    seen = carts.context_after(N1, b"mine")
    assert not any(covers(seen, each.dot) for each in pile), "another replica may still have it as it was"
    carts.context_after(N1, b"better", seen)
    assert set(carts.read(N1, b"k").values[0].split()) == {b"better", *(b"%d" % n for n in range(8))}


def test_puts_encoded_by_columns_are_merged_as_well() -> None:
    carts = Merged("merge:lines@1")
    for number in range(40):
        puts = [Command(2 * number + at + 1, Kind.PUT, key, b"%02d" % number) for at, key in enumerate((b"a", b"b"))]
        batch = batch_of(77, 0, puts)
        assert isinstance(batch, PutBatch)
        answer = carts.answer(carts.names[number % 2], WriteRequest(carts.partition_id(), encode(batch)))
        assert isinstance(answer, Written), answer
    carts.run(500)
    for key in (b"a", b"b"):
        assert carts.read(N3, key).values == [b"".join(b"%02d\n" % number for number in range(40))]


def test_multileader_keyspaces_merge_in_the_same_way() -> None:
    cluster = Carts()
    made = Settings("notes", "multileader", partitions=1, conflicts="merge:lines@1")
    assert isinstance(cluster.answer(N1, CreateKeyspaceRequest(made)), AdminResult)
    cluster.run(300)
    partition_id = cluster.partition_id_of(b"k", "notes")
    for number in range(150):
        answer = cluster.answer(cluster.names[number % 3], put(cluster, partition_id, b"%03d" % number))
        assert isinstance(answer, Written) and answer.receipt.siblings == 1
    cluster.run(1_000)
    for name in cluster.names:
        assert known(cluster, name, partition_id).values == [b"".join(b"%03d\n" % number for number in range(150))]
    assert len({host(cluster, name, partition_id).state.record(b"k") for name in cluster.names}) == 1


def test_a_retry_beside_merged_siblings_gets_the_first_answer() -> None:
    cluster = Carts()
    made = Settings("notes", "multileader", partitions=1, conflicts="merge:lines@1")
    assert isinstance(cluster.answer(N1, CreateKeyspaceRequest(made)), AdminResult)
    cluster.run(300)
    partition_id = cluster.partition_id_of(b"k", "notes")
    for number in range(1, 9):
        cluster.answer(N1, put(cluster, partition_id, b"%d" % number))
    first = cluster.sequence
    both = [Command(first, Kind.PUT, b"k", b"8"), Command(first + 1, Kind.PUT, b"k", b"new")]
    answer = cluster.answer(N1, WriteRequest(partition_id, encode(batch_of(77, 0, both))))
    assert isinstance(answer, Written), answer
    again, new = decode_results(answer.results)
    assert again.timestamp < new.timestamp - 1, "that of the first try, and not the one before the new write's"
    assert len(known(cluster, N1, partition_id).siblings) == 1


# ── nodes without the function ───────────────────────────────────────────────────────────────────────────────────────


def test_a_keyspace_is_not_created_where_its_function_is_unknown() -> None:
    carts = Merged()
    for conflicts, words in (("merge:cart@1", "has no merge function cart@1, only"), ("merge:lines@2", "lines@2")):
        answer = carts.answer(N1, CreateKeyspaceRequest(Settings("more", "leaderless", conflicts=conflicts)))
        assert isinstance(answer, Failure) and answer.code == UnknownMergeFunction.code
        assert words in answer.message and "register it on every node" in answer.message
    ring = carts.nodes[N1].ring
    assert ring is not None and "more" not in [keyspace.name for keyspace in ring.keyspaces]


def test_a_node_without_the_function_stores_records_and_refuses_clients() -> None:
    carts = Merged()
    carts.functions = {N3: MergeFunctionRegistry(BUILT_IN, {"picky@1": "it is not associative"})}
    carts.crash(N3)
    carts.start(N3)
    carts.run(2_000)
    for answer in (carts.try_to_write(N3, b"k", b"tea"), carts.try_to_read(N3, b"k")):
        assert isinstance(answer, Failure) and answer.code == MergeFunctionMissing.code
        assert answer.definite and answer.retryable and "it is not associative" in answer.message
    carts.write(N1, b"k", b"tea", write_quorum=3)
    carts.write(N2, b"k", b"milk", write_quorum=3)
    assert carts.read(N1, b"k", read_quorum=3).values == [b"milk\ntea\n"]
    assert carts.records(N3) == carts.records(N1) != b"", "it does its part for the others"
    assert isinstance(carts.answer(N3, OutcomeRequest(carts.partition_id(), 77, carts.sequence)), OutcomeFound)
    status = carts.nodes[N3].status.report(carts.instant())
    assert "carts is not served here: there is no merge function picky@1" in status.problems
    assert "merge function picky@1 was not admitted: it is not associative" in status.problems
    assert {group.lacks for group in status.groups if group.keyspace == "carts"} == {"picky@1"}


@pytest.mark.parametrize("name", [function.name for function in BUILT_IN])
def test_every_node_has_the_built_in_ones(name: str) -> None:
    carts = Carts()
    made = Settings("more", "leaderless", conflicts=f"merge:{name}@1")
    assert isinstance(carts.answer(N2, CreateKeyspaceRequest(made)), AdminResult)
