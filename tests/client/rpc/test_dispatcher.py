"""Failures of requests: retries are exact, deadlines hold, every call completes, and no write is applied twice."""

import asyncio
from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.client.api.client import AsyncClient
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    MalformedFrame,
    NoLeader,
    NotConnected,
    NotReady,
    OperationExpired,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    QuorumUnreachable,
    RequestTooLarge,
    SiblingsExceeded,
    StorageFull,
    UnknownKeyspace,
    WrongCluster,
    WrongPartition,
    WrongTimeline,
)
from kvstore.core.ids import OperationId
from kvstore.core.write_status import Status
from kvstore.data_model.commands import PutBatch, Result, WriteBatch, decode_batch, encode
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import Answer, FakeCluster
from tests.support.client.virtual_client import CLIENT, client_of, play
from tests.support.client.virtual_time import SkippingLoop, now, run, turns


def settled(db: AsyncClient) -> bool:
    """Return whether nothing is in flight and the in-flight limit is fully released."""
    limit = db._runtime.in_flight_limit
    return not db._runtime.dispatcher.pending and (limit.operations_free, limit.bytes_free) == (10_000, 64 << 20)


def happened_and_lost(cluster: FakeCluster, name: str) -> Callable[[pb.Call], Answer | bool]:
    """The node applies the call, then its connection breaks before the answer is sent."""

    def serve(call: pb.Call) -> Answer:
        cluster.execute(cluster.nodes[name], cluster.partitions[call.group], call)
        for link in list(cluster.nodes[name].links):
            link.disconnect_abruptly(NotConnected("connection reset"))
        return None

    return serve


@pytest.mark.parametrize(
    "error", [NoLeader(), NotReady(), StorageFull(), QuorumNotMet(), OutcomeUnknown(), Overloaded(retry_after_ms=20)]
)
def test_transient_errors_are_retried(error: KvError) -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.leader_of(b"a").before = [lambda call: error]
        await db.put("a", b"1")
        assert await db.get("a") == b"1"
        assert len(cluster.partition_of(b"a").executed) == 2 and settled(db)

    play(scenario)


def test_a_write_whose_answer_was_lost_is_sent_again_and_happens_once() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        cluster.nodes[partition.leader].before = [happened_and_lost(cluster, partition.leader)]
        written = await db.write("a", b"1")
        assert written.version is not None and partition.rows[b"a"] == (written.version.stamp, b"1")
        assert partition.executed == [(CLIENT, 1), (CLIENT, 2)] and len(partition.batches) == 3
        assert written.receipt.repeated and not (await db.write("a", b"2")).receipt.repeated
        assert settled(db)

    play(scenario)


def test_a_compare_and_set_whose_answer_was_lost_gets_its_first_answer() -> None:
    """Without operation ids the second try would find its own write and call it a conflict."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        version = await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        cluster.nodes[partition.leader].before = [happened_and_lost(cluster, partition.leader)]
        newer = await db.put("a", b"1", if_version=version)
        assert partition.rows[b"a"] == (newer.stamp, b"1")

    play(scenario)


def test_too_many_siblings_after_a_lost_answer_do_not_claim_that_nothing_was_written() -> None:
    def refuse(call: pb.Call) -> pb.Reply:
        return pb.Reply(results=encode([Result(Status.TOO_MANY_SIBLINGS, 100)]))

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        leader = cluster.partition_of(b"a").leader
        cluster.nodes[leader].before = [refuse]
        with pytest.raises(SiblingsExceeded):
            await db.put("a", b"1")
        cluster.nodes[leader].before = [happened_and_lost(cluster, leader), refuse]
        with pytest.raises(OutcomeUnknown, match="100 unresolved siblings"):
            await db.put("a", b"2")

    play(scenario)


def test_a_client_follows_the_leader() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        cluster.move_leader(partition.number, partition.replicas[1], publish=False)
        began = now()
        await db.put("a", b"1")
        assert now() - began < 0.01, "the redirection was followed at once"
        for node in cluster.nodes.values():
            node.requests.clear()
        await db.put("a", b"2")
        assert [name for name, node in cluster.nodes.items() if node.requests] == [partition.leader]

    play(scenario)


def test_the_node_that_served_a_request_gets_the_next_one() -> None:
    """A node that forwards saves a redirection; the receipt names the node for later requests."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        old, new = cluster.nodes[partition.leader], cluster.nodes[partition.replicas[1]]
        partition.leader = new.name
        old.always = lambda call: cluster.execute(new, cluster.partitions[call.group], call)  # forwards
        await db.put("a", b"1")
        old.requests.clear()
        await db.put("a", b"2")
        assert old.requests == [] and partition.rows[b"a"][1] == b"2"

    play(scenario)


def test_a_published_leader_is_used_without_waiting_for_the_old_one() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))  # connects to all nodes
        partition = cluster.partition_of(b"a")
        old = cluster.nodes[partition.leader]
        old.paused = True
        began, write = now(), asyncio.create_task(db.put("a", b"1"))
        read = asyncio.create_task(db.get("a"))
        await asyncio.sleep(0.1)
        cluster.move_leader(partition.number, partition.replicas[1])
        await write
        await read
        assert now() - began < 0.15 and settled(db)

    play(scenario)


@pytest.mark.parametrize("told_by", ["ring", "receipt"])
def test_a_request_forwarded_to_a_dead_leader_is_sent_again(told_by: str) -> None:
    """The old leader is dead, and a follower has forwarded the write to it. Then that follower becomes leader."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        partition = cluster.partition_of(b"a")
        successor = partition.replicas[1]
        for node in cluster.nodes.values():
            node.always = lambda call: None if call.group == partition.number else False
        cluster.kill(partition.leader)
        write = asyncio.create_task(db.put("a", b"1", timeout=30))
        await asyncio.sleep(0.5)
        for node in cluster.nodes.values():
            node.always = None
        began, partition.leader = now(), successor
        if told_by == "ring":
            cluster.publish(successor)
        else:
            await db.put("a", b"2")
        await write
        assert now() - began < 0.2 and settled(db)

    play(scenario)


def test_a_late_reply_of_the_old_leader_is_ignored() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        partition = cluster.partition_of(b"a")
        old, new = cluster.nodes[partition.leader], cluster.nodes[partition.replicas[1]]
        old.always, old.latency_s = lambda call: InvalidRequest("odd"), 0.4
        write = asyncio.create_task(db.put("a", b"1"))
        await asyncio.sleep(0.1)
        new.latency_s = 0.8
        partition.leader = new.name
        cluster.publish("n1", "n2", "n3")
        await write
        assert partition.rows[b"a"][1] == b"1" and settled(db)

    play(scenario)


def test_waiting_ends_when_a_leader_is_published() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        partition = cluster.partition_of(b"a")
        for node in cluster.nodes.values():
            node.always = lambda call: NoLeader() if call.group == partition.number else False
        write = asyncio.create_task(db.put("a", b"1", timeout=60))
        await asyncio.sleep(20)  # by now it waits long between tries
        for node in cluster.nodes.values():
            node.always = None
        elected = now()
        cluster.move_leader(partition.number, partition.replicas[1])
        await write
        assert now() - elected < 0.01

    play(scenario)


def test_an_unresponsive_node_is_replaced_by_another() -> None:
    """A stopped process keeps its connections: they do not break, nothing is answered, and no ring is published."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        old = cluster.nodes[partition.leader]
        old.paused = True
        cluster.move_leader(partition.number, partition.replicas[1], publish=False)
        began = now()
        await db.put("a", b"1")
        assert now() - began < 1.6
        began = now()
        assert await db.get("a") == b"1"
        assert now() - began < 0.01, "the next operation goes straight to the new leader"

    play(scenario)


def test_a_leader_that_only_the_client_cannot_reach_delays_one_request() -> None:
    """Other nodes reach it and forward requests. A reconnect takes two seconds, and no request waits for it."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        partition = cluster.partition_of(b"a")
        leader = cluster.nodes[partition.leader]
        for node in cluster.nodes.values():
            node.always = lambda call: cluster.execute(leader, cluster.partitions[call.group], call)
        leader.paused = True
        leader.links[0].disconnect_abruptly(NotConnected("timed out"))
        await db.put("a", b"0")
        for number in range(100):
            began = now()
            await db.put("a", b"%d" % number)
            assert now() - began < 0.01
            await asyncio.sleep(0.1)
        leader.paused = False
        await asyncio.sleep(3)
        await db.put("a", b"back")
        requested = len(leader.requests)
        await asyncio.sleep(0.1)
        await db.put("a", b"back")
        assert len(leader.requests) == requested + 1, "it is asked itself again"

    play(scenario)


def test_an_unresponsive_node_is_used_again_when_it_responds() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        old = cluster.leader_of(b"a")
        old.paused = True
        with pytest.raises(KvError):
            await db.put("a", b"1", timeout=3)
        old.paused = False
        old.links[0].push(pb.SessionReply())
        await asyncio.sleep(0.01)
        began = now()
        await db.put("a", b"2")
        assert now() - began < 0.01

    play(scenario)


def test_an_unresponsive_node_whose_connection_breaks_is_reconnected() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        node = cluster.nodes["n1"]
        node.paused = True
        write = asyncio.create_task(db.put("a", b"1", timeout=20))
        await asyncio.sleep(3)
        cluster.kill("n1")
        node.up, node.paused = True, False
        await write

    play(scenario, FakeCluster(nodes=1))


def writes_at(node) -> int:
    return sum(call.HasField("write") for request in node.requests for call in request.calls)


def test_the_client_waits_for_a_single_unresponsive_node() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        node = cluster.leader_of(b"a")
        node.latency_s = 1.7
        await db.put("a", b"1")
        assert writes_at(node) == 2, "it was not sent again: there is no other node"

    play(scenario, FakeCluster(nodes=1))


def test_when_a_node_dies_its_calls_go_elsewhere() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        partition = cluster.partition_of(b"a")
        old = partition.leader
        cluster.nodes[old].always = lambda call: None
        writes = [asyncio.create_task(db.put("a", b"%d" % i)) for i in range(10)]
        await asyncio.sleep(0.1)
        partition.leader = partition.replicas[1]
        cluster.kill(old)
        await asyncio.gather(*writes)
        assert len(set(partition.executed)) == len(partition.executed) and settled(db)

    play(scenario)


def test_a_node_that_comes_back_is_used_again() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        name = cluster.partition_of(b"a").leader
        cluster.kill(name)
        with pytest.raises(KvError):
            await db.put("a", b"1", timeout=2)
        cluster.nodes[name].up = True
        await db.put("a", b"2", timeout=2)
        assert await db.get("a") == b"2"

    play(scenario)


# Deadlines.


def test_a_deadline_in_flight_gives_an_unknown_outcome_with_the_operation_id() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        for node in cluster.nodes.values():
            node.always = lambda call: None
        began = now()
        with pytest.raises(DeadlineExceeded) as caught:
            await db.put("a", b"1", timeout=0.5)
        assert 0.5 <= now() - began < 0.52
        error = caught.value
        assert error.maybe_applied and error.key == b"a"
        assert OperationId.parse(error.facts["operation"]) == OperationId(CLIENT, 2)
        assert isinstance(error, TimeoutError)
        assert settled(db)

    play(scenario)


def test_each_operation_of_a_batch_has_its_own_deadline() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.leader_of(b"a").latency_s = 0.3
        began = now()

        async def timed(timeout: float) -> tuple[str, float]:
            try:
                await db.put("a", b"1", timeout=timeout)
                return "done", round(now() - began, 1)
            except DeadlineExceeded:
                return "late", round(now() - began, 1)

        results = await asyncio.gather(*(timed(seconds) for seconds in (2.0, 0.1, 0.4, 9.0)))
        assert results == [("done", 0.6), ("late", 0.1), ("late", 0.4), ("done", 0.6)]
        assert len(cluster.leader_of(b"a").requests) == 2, "they travelled together"
        assert settled(db)

    play(scenario)


def test_the_call_carries_what_is_left_of_the_deadline() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.leader_of(b"a").before = [lambda call: Overloaded(retry_after_ms=1000)]
        await db.put("a", b"1", timeout=3)
        first, second = (request.calls[0].deadline_ms for request in cluster.leader_of(b"a").requests[1:])
        assert first == 3000 and 1700 < second < 2000

    play(scenario)


def test_an_unsent_write_fails_definitely_with_the_reason() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        for node in cluster.nodes.values():
            node.always = lambda call: NoLeader("p02 has no leader")
        with pytest.raises(NoLeader, match="p02") as caught:
            await db.put("a", b"1", timeout=1)
        assert not caught.value.maybe_applied and caught.value.facts["operation"]
        assert settled(db)

    play(scenario)


def test_the_error_of_a_live_node_takes_precedence_over_dead_nodes() -> None:
    """All nodes but one are dead. The error is that of the live node, not a refused connection."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.put(f"warm:{i}", b"") for i in range(20)))
        alive, *dead = sorted(cluster.nodes, key=lambda name: name == cluster.partition_of(b"a").leader)
        cluster.nodes[alive].always = lambda call: QuorumUnreachable(needed=2, got=1, replicas=alive)
        for name in dead:
            cluster.kill(name)
        with pytest.raises(QuorumUnreachable, match=f"2 replicas are needed, 1 .{alive}. is up") as caught:
            await db.put("a", b"1", timeout=2)
        assert not caught.value.maybe_applied and settled(db)

    play(scenario)


def test_a_failure_is_not_definite_after_a_lost_answer() -> None:
    """The first attempt was applied and its answer was lost; all later attempts are definitely refused."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        cluster.nodes[partition.leader].before = [happened_and_lost(cluster, partition.leader)]
        for node in cluster.nodes.values():
            node.always = lambda call: NoLeader()
        with pytest.raises(KvError) as caught:
            await db.put("a", b"1", timeout=1)
        assert caught.value.maybe_applied and partition.rows[b"a"][1] == b"1"
        for node in cluster.nodes.values():
            node.always = None
        assert (await db.outcome(caught.value)).written

    play(scenario)


def test_an_expired_operation_id_gives_an_unknown_outcome() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.leader_of(b"a").before = [lambda call: OperationExpired()]
        with pytest.raises(OperationExpired) as caught:
            await db.put("a", b"1")
        assert caught.value.maybe_applied

    play(scenario)


def test_a_write_is_not_sent_again_after_the_outcome_window() -> None:
    """This holds for any deadline: a node without a record of the first attempt would apply the write again."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        for node in cluster.nodes.values():
            node.always = lambda call: OutcomeUnknown()
        began = asyncio.get_running_loop().time()
        with pytest.raises(OperationExpired) as caught:
            await db.put("a", b"1", timeout="1h")
        assert caught.value.maybe_applied and caught.value.facts["operation"]
        assert 600 < asyncio.get_running_loop().time() - began < 610

    play(scenario)


def test_a_write_is_not_sent_to_a_new_leader_after_the_outcome_window() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        node = cluster.leader_of(b"a")
        node.before = [lambda call: None]  # there is no other node, so the write stays in flight
        put = asyncio.ensure_future(db.put("a", b"1", timeout="1h"))
        await asyncio.sleep(601)
        for partition in cluster.partitions:
            cluster.move_leader(partition, "other")
        with pytest.raises(OperationExpired):
            await put
        assert writes_at(node) == 2

    play(scenario, FakeCluster(nodes=1))


def test_a_deadline_error_of_the_node_is_final() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.leader_of(b"a").before = [lambda call: DeadlineExceeded("too late")]
        with pytest.raises(DeadlineExceeded):
            await db.put("a", b"1")
        assert len(cluster.leader_of(b"a").requests) == 2

    play(scenario)


def test_answers_that_arrived_while_the_process_was_stopped_count() -> None:
    """A stopped process (or a suspended machine) wakes up after all deadlines, with the answers in its sockets."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        write = asyncio.create_task(db.put("a", b"1", timeout=5))
        await turns(5)
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SkippingLoop)
        loop.jump(60)
        db._runtime.dispatcher.deadline_timer.fire()  # before anything else is looked at
        await write

    play(scenario)


# Overload.


def test_outstanding_operations_are_bounded() -> None:
    async def scenario() -> None:
        cluster = FakeCluster()
        async with client_of(cluster, operations_max=50) as db:
            await db.put("a", b"0")
            outstanding = peak = 0

            def count(call: pb.Call) -> bool:
                nonlocal outstanding, peak
                outstanding = 50 - db._runtime.in_flight_limit.operations_free
                peak = max(peak, outstanding)
                return False

            for node in cluster.nodes.values():
                node.always = count
            await asyncio.gather(*(db.put(f"key:{i}", b"x") for i in range(1000)))
            assert peak == 50 and db._runtime.in_flight_limit.operations_free == 50

    run(scenario())


def test_the_deadline_applies_while_waiting_for_the_in_flight_limit() -> None:
    async def scenario() -> None:
        cluster = FakeCluster()
        async with client_of(cluster, operations_max=1) as db:
            await db.put("a", b"0")
            for node in cluster.nodes.values():
                node.always = lambda call: None
            stuck = asyncio.create_task(db.put("a", b"1", timeout=9))
            await turns()
            began = now()
            with pytest.raises(DeadlineExceeded):
                await db.get("b", timeout=0.5)
            assert 0.5 <= now() - began < 0.52
            stuck.cancel()

    run(scenario())


def test_an_overloaded_node_gets_no_requests_for_the_time_that_it_names() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        times: list[float] = []

        def overloaded(call: pb.Call) -> Answer | bool:
            times.append(now())
            return Overloaded(retry_after_ms=300) if len(times) < 4 else False

        cluster.leader_of(b"a").always = overloaded
        await db.put("a", b"1")
        assert len(times) == 4
        assert all(0.3 <= later - earlier < 0.4 for earlier, later in pairwise(times))

    play(scenario)


# Cancellation and closing.


def test_an_operation_cancelled_before_sending_is_not_sent() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        tasks = [asyncio.create_task(db.put(f"a{i}", b"x")) for i in range(10)]
        await asyncio.sleep(0)  # they are queued; the request leaves at the end of this turn
        for task in tasks[::2]:
            task.cancel()
        done = await asyncio.gather(*tasks, return_exceptions=True)
        assert [isinstance(one, asyncio.CancelledError) for one in done] == [True, False] * 5
        stored = sorted(key for partition in cluster.partitions.values() for key in partition.rows)
        assert stored == [b"a"] + [b"a%d" % i for i in range(1, 10, 2)] and settled(db)

    play(scenario)


def test_a_write_that_is_retried_without_its_neighbours_keeps_its_number() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        sent: list[WriteBatch] = []

        def refuse(call: pb.Call) -> KvError:
            sent.append(decode_batch(call.write.commands))
            for task in tasks[1:3]:
                task.cancel()
            return NotReady("not now")

        tasks = [asyncio.create_task(db.write(key, b"x")) for key in keys]
        partition = cluster.partition_of(keys[0])
        cluster.nodes[partition.leader].before = [refuse]
        done = await asyncio.gather(*tasks, return_exceptions=True)
        (first,) = sent
        assert isinstance(first, PutBatch) and first.keys == keys
        assert partition.executed[-2:] == [(first.client, first.first), (first.client, first.last)]
        assert [str(done[place].operation) for place in (0, 3)] == [  # type: ignore[union-attr]
            f"{first.client:x}-{number:x}" for number in (first.first, first.last)
        ]
        assert settled(db)

    cluster = FakeCluster()
    keys = cluster.keys_of_group(cluster.partition_of(b"a").number, 4)
    play(scenario, cluster)


def test_the_number_of_an_operation_that_expired_unsent_is_not_reused() -> None:
    """The error names the operation, so later operations get other numbers."""

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        node = cluster.leader_of(b"a")
        (link,) = node.links
        link._busy = True
        expiring = [asyncio.create_task(db.put("a", b"%d" % i, timeout=0.1)) for i in range(2)]
        patient = asyncio.create_task(db.write("a", b"patient"))
        await asyncio.sleep(0.2)
        late = asyncio.create_task(db.write("a", b"late"))
        await turns()
        link._left()
        errors = await asyncio.gather(*expiring, return_exceptions=True)
        written = [await patient, await late]
        operations = [str(one.facts["operation"]) for one in errors if isinstance(one, DeadlineExceeded)]
        operations += [str(one.operation) for one in written]
        assert len(set(operations)) == 4 and await db.get("a") == b"late" and settled(db)

    play(scenario)


def test_an_operation_cancelled_in_flight_does_not_affect_the_others() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        tasks = [asyncio.create_task(db.put(f"a{i}", b"%d" % i)) for i in range(10)]
        await turns(5)
        for task in tasks[::2]:
            task.cancel()
        done = await asyncio.gather(*tasks, return_exceptions=True)
        for i in range(1, 10, 2):
            assert await db.get(f"a{i}") == b"%d" % i
        assert sum(isinstance(one, asyncio.CancelledError) for one in done) == 5 and settled(db)

    play(scenario)


def test_asyncio_timeout_works_too() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        for node in cluster.nodes.values():
            node.always = lambda call: None
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.2):
                await db.put("a", b"1")

    play(scenario)


def test_closing_fails_each_operation_with_the_right_outcome() -> None:
    async def scenario() -> None:
        cluster = FakeCluster()
        async with client_of(cluster, operations_max=2) as db:
            await db.put("a", b"0")
            for node in cluster.nodes.values():
                node.always = lambda call: None
            write, read = asyncio.create_task(db.put("a", b"1")), asyncio.create_task(db.get("a"))
            await asyncio.sleep(0.1)
            queued = asyncio.create_task(db.put("a", b"2"))
            await turns()
            await db.close()
            ends = await asyncio.gather(write, read, queued, return_exceptions=True)
            assert [type(end) for end in ends] == [OutcomeUnknown, ClientClosed, ClientClosed]
            for call in (db.put("a", b"3"), db.get("a"), db.get_many(["a"]), db.put_many({"a": b""}), db.status()):
                with pytest.raises(ClientClosed):
                    await call
            await db.close()
        assert not any(node.links for node in cluster.nodes.values())

    run(scenario())


def test_closing_before_anything_was_connected() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.close()
        with pytest.raises(ClientClosed):
            await db.get("a")
        assert cluster.dials == []

    play(scenario)


def test_closing_while_connecting() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for node in cluster.nodes.values():
            node.paused = True
        waiting = asyncio.create_task(db.get("a"))
        await asyncio.sleep(0.1)
        await db.close()
        with pytest.raises(ClientClosed):
            await waiting

    play(scenario)


# Connecting.


def test_one_endpoint_is_enough() -> None:
    async def scenario() -> None:
        cluster = FakeCluster()
        async with client_of(cluster, "kv://10.0.0.2") as db:
            await asyncio.gather(*(db.put(f"key:{i}", b"") for i in range(20)))
            assert all(node.requests for node in cluster.nodes.values())

    run(scenario())


def test_dead_endpoints_are_skipped() -> None:
    async def scenario() -> None:
        cluster = FakeCluster()
        url = "kv://10.9.9.1,10.9.9.2,10.9.9.3,10.9.9.4,10.0.0.1"
        async with client_of(cluster, url) as db:
            began = now()
            await db.put("a", b"1", timeout=1)
            assert now() - began < 0.2

    run(scenario())


def test_a_cluster_that_is_just_starting_is_waited_for() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for node in cluster.nodes.values():
            node.up = False
        write = asyncio.create_task(db.put("a", b"1", timeout=10))
        await asyncio.sleep(3)
        for node in cluster.nodes.values():
            node.up = True
        began = now()
        await write
        assert now() - began < 1.1

    play(scenario)


def test_no_node_is_reachable() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for node in cluster.nodes.values():
            node.up = False
        began = now()
        with pytest.raises(NotConnected, match="connection refused") as caught:
            await db.connect()
        assert now() - began < 0.3, "connect fails fast"
        assert caught.value.exit_code == 8 and not caught.value.maybe_applied
        began = now()
        with pytest.raises(NotConnected):
            await db.get("a", timeout=2)
        assert 2 <= now() - began < 2.1, "an operation waits for the cluster until its deadline"

    play(scenario)


@pytest.mark.parametrize("refusal", [WrongCluster("other"), WrongTimeline("restored")])
def test_a_refusal_by_all_nodes_is_raised_at_once(refusal: KvError) -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        for node in cluster.nodes.values():
            node.refusal = refusal
        began = now()
        with pytest.raises(type(refusal)):
            await db.get("a")
        assert now() - began < 0.5

    play(scenario)


def test_a_refusal_by_one_node_is_not_final() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        cluster.nodes["n2"].refusal = WrongCluster("other")
        await db.connect()

    play(scenario)


@pytest.mark.parametrize("lost", [(), ("n2", "n3")])
def test_a_restored_cluster_refuses_its_old_clients(lost: tuple[str, ...]) -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"1")
        cluster.timeline += 1
        for name in cluster.nodes:
            cluster.kill(name)
            cluster.nodes[name].up = name not in lost
        with pytest.raises(WrongTimeline, match="new client"):
            await db.get("a", timeout=2)
        assert cluster.nodes["n1"].hellos[-1].timeline == cluster.timeline - 1

    play(scenario)


def test_a_client_belongs_to_one_event_loop() -> None:
    cluster = FakeCluster()
    db = AsyncClient(cluster.url, link=cluster.link)

    async def first() -> None:
        await db.put("a", b"1")
        await db._runtime.pool.close()

    async def second() -> None:
        with pytest.raises(RuntimeError, match="event loop"):
            await db.keyspace("default").put("a", b"1")

    asyncio.run(first())
    asyncio.run(second())


# Odd answers.


def test_a_malformed_answer_gives_an_unknown_outcome() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        for wrong in (pb.Reply(results=b"\xc1"), pb.Reply(results=b"\x90"), pb.Reply(versions=b"\x90"), pb.Reply()):
            cluster.leader_of(b"a").before = [lambda call, wrong=wrong: wrong]
            with pytest.raises(OutcomeUnknown, match="last one failed"):
                await db.put("a", b"1")
            cluster.leader_of(b"a").before = [lambda call, wrong=wrong: wrong]
            with pytest.raises(MalformedFrame):
                await db.get("a")
        assert settled(db)

    play(scenario)


def test_an_error_of_a_newer_node_gives_an_unknown_outcome() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        failure = pb.Failure(code="InventedLater", message="words", definite=True, facts=b"\xc1")
        cluster.leader_of(b"a").before = [lambda call: pb.Reply(failure=failure)]
        with pytest.raises(KvError, match="words") as caught:
            await db.put("a", b"1")
        assert caught.value.maybe_applied

    play(scenario)


def test_a_call_that_breaks_every_session_is_not_retried_for_ever() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        node = cluster.leader_of(b"a")

        def refuse(call: pb.Call) -> Answer | bool:
            if not call.HasField("write"):
                return False
            node.links[0].push(pb.SessionReply(refused=pb.Failure(code="MalformedFrame", message="odd")))
            return None

        node.always = refuse
        bystander = asyncio.create_task(db.get("a"))
        with pytest.raises(OutcomeUnknown, match="odd"):
            await db.put("a", b"1")
        assert await bystander == b"0", "other calls of the same session are sent again"
        began = now()
        assert await db.get("a") == b"0" and now() - began < 1, "the node is not shunned for it"
        assert settled(db)

    play(scenario)


def test_a_single_node_that_ended_a_session_with_an_error_is_reconnected() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        cluster.nodes["n1"].links[0].disconnect_abruptly(RequestTooLarge("too large"))
        assert await db.get("a") == b"0"

    play(scenario, FakeCluster(nodes=1))


def test_a_session_that_broke_on_a_large_answer_restarts_with_smaller_calls() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        keys = cluster.keys_of_group(1, 16)
        for key in keys:
            await db.put(key, key)
        node = cluster.nodes["n1"]

        def limited(call: pb.Call) -> Answer | bool:
            if len(call.read.keys) <= 8:
                return False
            node.links[0].disconnect_abruptly(RequestTooLarge("sent message larger than max"))
            return None

        node.always = limited
        assert await asyncio.gather(*(db.get(key) for key in keys)) == keys
        assert settled(db)

    play(scenario)


def test_calls_of_a_stopping_node_go_to_another_node() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await db.put("a", b"0")
        partition = cluster.partition_of(b"a")
        node = cluster.nodes[partition.leader]

        def stop(call: pb.Call) -> Answer:
            partition.leader = partition.replicas[1]
            node.links[0].push(pb.SessionReply(refused=pb.Failure(code="NotReady", message="stopping")))
            return None

        node.before = [stop]
        await db.put("a", b"1")
        assert await db.get("a") == b"1"

    play(scenario)


def test_a_call_with_too_large_an_answer_is_split_in_halves() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        keys = cluster.keys_of_group(1, 16)
        for key in keys:
            await db.put(key, key)

        def limited(call: pb.Call) -> Answer | bool:
            return RequestTooLarge("too much") if len(call.read.keys) > 3 else False

        for node in cluster.nodes.values():
            node.always = limited
        assert await asyncio.gather(*(db.get(key) for key in keys)) == keys
        assert await db.get_many(keys) == dict(zip(keys, keys, strict=True))
        assert settled(db)

    play(scenario)


def test_the_first_reads_of_a_client_use_small_batches() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        await asyncio.gather(*(db.get(f"key:{i}") for i in range(400)))
        first = cluster.nodes["n1"].requests[0]
        assert max(len(call.read.keys) for call in first.calls) <= 17
        before = len(cluster.nodes["n1"].requests)
        await asyncio.gather(*(db.get(f"key:{i}") for i in range(400)))
        assert len(cluster.nodes["n1"].requests) == before + 1, "now it knows that they are small"

    play(scenario, FakeCluster(nodes=1))


def test_large_values_are_read_in_small_batches() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        keys = cluster.keys_of_group(1, 40)
        large = b"x" * (1 << 20)
        for key in keys:
            cluster.partitions[1].rows[key] = (1, large)
        await db.get(keys[0])  # now the client knows how large they are
        before = len(cluster.nodes["n1"].requests)
        await asyncio.gather(*(db.get(key) for key in keys))
        calls = [call for request in cluster.nodes["n1"].requests[before:] for call in request.calls]
        assert max(len(call.read.keys) for call in calls) <= 4 and settled(db)

    play(scenario)


def test_an_outdated_ring_is_fetched_again() -> None:
    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        carts = db.keyspace("carts")
        with pytest.raises(UnknownKeyspace, match="known: default"):
            await carts.put("a", b"1")
        cluster.add_keyspace("carts")  # and no ring is published
        await carts.put("a", b"1")
        cluster.drop_keyspace("carts")
        with pytest.raises((WrongPartition, UnknownKeyspace)):
            await carts.get("a", timeout=1)
        with pytest.raises(UnknownKeyspace):
            await carts.get("a", timeout=1)
        cluster.add_keyspace("carts")
        cluster.publish()
        assert await carts.get("a") is None

    play(scenario)


# Everything at once.


@settings(max_examples=60)
@given(st.integers(0, 2**32))
def test_under_random_faults_every_write_is_applied_at_most_once_and_reported_correctly(seed: int) -> None:
    """Afterwards the store, the answers of nodes and the results of the client must agree."""
    rng = Random(seed)

    async def scenario(cluster: FakeCluster, db: AsyncClient) -> None:
        reported: dict[bytes, type[BaseException] | None] = {}

        def fault(call: pb.Call) -> Answer | bool:
            partition = cluster.partitions[call.group]
            roll = rng.random()
            if roll < 0.05:
                return rng.choice([NoLeader(), Overloaded(retry_after_ms=30), NotReady(), QuorumNotMet()])
            if roll < 0.08:
                cluster.execute(cluster.nodes[partition.leader], partition, call)  # happens, and the answer is lost
                return None
            if roll < 0.10:
                return None  # lost before it happened
            if roll < 0.12:
                partition.leader = rng.choice(partition.replicas)
            if roll < 0.13:
                return InvalidRequest("never")
            return False

        async def nemesis() -> None:
            while True:
                await asyncio.sleep(rng.random())
                name = rng.choice(list(cluster.nodes))
                if rng.random() < 0.5:
                    cluster.kill(name)
                    for partition in cluster.partitions.values():
                        if partition.leader == name:
                            partition.leader = rng.choice(partition.replicas)
                else:
                    cluster.nodes[name].paused = True
                await asyncio.sleep(rng.random() / 2)
                cluster.nodes[name].up, cluster.nodes[name].paused = True, False
                if rng.random() < 0.5:
                    cluster.publish()

        async def user(number: int) -> None:
            for turn in range(6):
                key = b"%d:%d" % (number, turn)
                try:
                    await db.put(key, key, timeout=rng.choice([0.05, 1.0, 3.0]))
                    reported[key] = None
                except KvError as error:
                    reported[key] = type(error)
                    if not error.maybe_applied:
                        refused.add(key)

        refused: set[bytes] = set()
        for node in cluster.nodes.values():
            node.always = fault
        nemesis_task = asyncio.create_task(nemesis())
        await asyncio.gather(*(user(number) for number in range(20)))
        nemesis_task.cancel()
        await asyncio.gather(nemesis_task, return_exceptions=True)
        for node in cluster.nodes.values():
            node.always, node.up, node.paused = None, True, False
        await asyncio.sleep(60)  # whatever was on its way has arrived, or never will
        stored = {key for partition in cluster.partitions.values() for key in partition.rows}
        assert {key for key, end in reported.items() if end is None} <= stored, "an acknowledged write is there"
        assert not refused & stored, "a write that definitely failed is not there"
        for group in cluster.partitions.values():
            assert len(set(group.executed)) == len(group.executed), "nothing happens twice"
        assert settled(db)

    play(scenario)
