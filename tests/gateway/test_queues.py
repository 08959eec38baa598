"""HTTP and gRPC serve the queues of Python, and any node serves the token of a job."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import AsyncMock

import grpc
import pytest
import pytest_asyncio

from kvstore import JobCounts, errors
from kvstore.gateway import takers
from kvstore.gateway.http import queues as routes
from kvstore.layers.queues.job_store import JobStore
from kvstore.layers.queues.queue import AsyncQueue
from kvstore.v1 import queues_pb2 as pb
from kvstore.v1.queues_pb2_grpc import QueuesStub
from tests.support.gateway.api_client import api_of
from tests.support.server.real_nodes import TIMEOUT_S, refused, running_cluster, until

pytestmark = pytest.mark.asyncio(loop_scope="module")
Status = grpc.StatusCode


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def apis(tmp_path_factory):
    async with running_cluster(tmp_path_factory.mktemp("nodes"), 3) as cluster, AsyncExitStack() as stack:
        yield [await stack.enter_async_context(api_of(cluster, name)) for name in cluster.runtimes]


@pytest.fixture
def api(apis):
    return apis[0]


@pytest.fixture
def stubs(api):
    return [QueuesStub(api.cluster.channel(name)) for name in api.cluster.runtimes]


async def post(api, path, **body):
    return await api.post(f"default/queues/{path}", json=body)


def takers_of(api):
    return api.cluster.listeners["n1"].frontend.takers


async def until_waiting(api, calls):
    await until(lambda: takers_of(api)._calls_by_user.total() == calls, "the calls that wait")


@asynccontextmanager
async def long_poll(api, protocol, name):
    """A caller waits for a job during the block, and then leaves."""
    if protocol == "grpc":
        call = QueuesStub(api.cluster.channel()).Take(pb.TakeJobRequest(queue=name, wait_ms=60_000), timeout=90)
        yield
        call.cancel()
    else:
        head = (
            f"POST /v1/keyspaces/default/queues/{name}/take HTTP/1.1\r\nHost: localhost\r\nContent-Length: 11\r\n\r\n"
        )
        async with api.socket() as (_, writer):
            writer.write(head.encode() + b'{"wait":60}')
            yield


async def test_a_job_of_python_is_taken_extended_and_finished_at_three_nodes(apis):
    queue = apis[0].db.space("app/").queue("mails")
    waiting = asyncio.create_task(post(apis[0], "app%2Fmails/take", wait="60s"))
    await until_waiting(apis[0], 1)
    job_id = await queue.put(b"\xff")
    job = (await waiting).json["job"]
    assert job == {"id": job_id, "value": {"b64": "/w=="}, "attempt": 1, "token": job["token"]}

    for _ in range(2):  # as if the first answer was lost
        assert (await post(apis[1], "app%2Fmails/extend", token=job["token"])).json["token"] != job["token"]
    assert (await post(apis[1], "app%2Fmails/take")).json == {}
    for was_held in (True, False):
        assert (await post(apis[2], "app%2Fmails/finish", token=job["token"])).json == {"was_held": was_held}
    assert (await post(apis[1], "app%2Fmails/extend", token=job["token"])).problem == (409, "LockLost")
    assert await queue.counts() == JobCounts()


async def test_python_takes_the_jobs_of_http_and_grpc(api, stubs):
    added = await post(api, "in/jobs", value="from http")
    assert added.status == 201
    await stubs[1].Put(pb.PutJobRequest(queue="in", value=b"from grpc"))
    await post(api, "in/jobs", value="later", delay="1h")
    await stubs[1].Put(pb.PutJobRequest(queue="in", value=b"later", delay_ms=3_600_000))

    first = await api.db.queue("in").take()
    assert (first.id, first.value) == (added.json["id"], b"from http")
    counts = {"ready": 1, "delayed": 2, "running": 1, "dead": 0}
    assert (await api.get("default/queues/in/counts")).json == counts
    assert await stubs[2].Counts(pb.JobCountsRequest(queue="in")) == pb.JobCountsReply(**counts)


async def test_a_put_with_an_idempotency_key_adds_one_job_at_any_node(apis, stubs):
    def by_http(api, key="order-7", **changes):
        return api.post("default/queues/once/jobs", json={"value": "a"} | changes, headers={"Idempotency-Key": key})

    def by_grpc(stub, key="order-7", value=b"a"):
        return stub.Put(pb.PutJobRequest(queue="once", value=value, idempotency_key=key))

    *answers, reply = await asyncio.gather(*map(by_http, apis), by_grpc(stubs[0]))
    assert {each.json["id"] for each in answers} == {reply.id}
    queue = apis[0].db.queue("once")
    await (await queue.take()).finish()
    assert (await by_grpc(stubs[1])).id == reply.id

    for change in ({"value": "b"}, {"delay": 1}):
        assert (await by_http(apis[0], **change)).json["code"] == "OperationReused"
    async with refused(errors.OperationReused, Status.INVALID_ARGUMENT):
        await by_grpc(stubs[0], value=b"b")
    assert (await by_http(apis[0], "")).status == 400
    async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
        await by_grpc(stubs[0], "")
    assert await queue.counts() == JobCounts()

    assert (await by_grpc(stubs[0], "order-8")).id != reply.id
    assert await queue.counts() == JobCounts(ready=1)


@pytest.mark.parametrize("zero", ["0s", "0", "0ms"])
async def test_a_duration_that_may_be_zero_may_be_so_as_text(api, zero):
    assert (await post(api, f"zero{zero}/jobs", value="a", delay=zero)).status == 201
    for attempt, delay in enumerate([zero, None, zero], 1):
        job = (await post(api, f"zero{zero}/take", wait=zero, backoff=zero)).json["job"]
        assert job["attempt"] == attempt
        assert (await post(api, f"zero{zero}/retry", token=job["token"], delay=delay)).json == {"was_held": True}
    assert (await post(api, f"zero{zero}/take", visibility=zero)).status == 422


async def test_dead_letters_over_http(api, monkeypatch):
    ids = await api.db.queue("dead").put_many([b"a", b"b"])
    token = (await post(api, "dead/take")).json["job"]["token"]
    assert (await post(api, "dead/reject", token=token, error="no")).json == {"was_held": True}
    for attempt in (1, 2):
        job = (await post(api, "dead/take", attempts=2, backoff=0)).json["job"]
        assert job["attempt"] == attempt
        await post(api, "dead/retry", token=job["token"], error=f"failure {attempt}")

    page = (await api.get("default/queues/dead/dead-letters")).json
    assert [(each["value"], each["attempts"], each["error"]) for each in page.pop("letters")] == [
        ("a", 1, "no"),
        ("b", 2, "failure 2"),
    ]
    assert page == {}
    monkeypatch.setattr(routes, "PAGE_BYTES", 1)
    for after, following in (("", ids[0]), (f"?after={ids[0]}", ids[1]), (f"?after={ids[1]}", None)):
        assert (await api.get(f"default/queues/dead/dead-letters{after}")).json.get("next") == following

    for found in (True, False):
        assert (await post(api, f"dead/dead-letters/{ids[0]}/requeue")).json == {"found": found}
        assert (await api.delete(f"default/queues/dead/dead-letters/{ids[1]}")).json == {"found": found}
    assert await api.db.queue("dead").counts() == JobCounts(ready=1)


async def test_the_life_of_a_job_over_grpc(api, stubs):
    job_id = await api.db.queue("life").put(b"work")
    take = pb.TakeJobRequest(queue="life", backoff_ms=3_600_000)
    job = (await stubs[0].Take(take)).job
    token = (await stubs[1].Extend(pb.JobTokenRequest(queue="life", token=job.token))).token
    assert (await stubs[2].Retry(pb.RetryJobRequest(queue="life", token=token, delay_ms=0))).was_held

    job = (await stubs[1].Take(take)).job
    assert (job.id, job.value, job.attempt) == (job_id, b"work", 2)
    assert not (await stubs[0].Finish(pb.JobTokenRequest(queue="life", token=token))).was_held
    assert (await stubs[2].Reject(pb.RejectJobRequest(queue="life", token=job.token, error="no"))).was_held
    page = await stubs[0].ListDeadLetters(pb.ListDeadLettersRequest(queue="life"))
    assert [(each.id, each.attempts, each.error) for each in page.letters] == [(job_id, 2, "no")] and not page.next

    letter = pb.DeadLetterRequest(queue="life", id=job_id)
    assert (await stubs[1].Requeue(letter)).found and not (await stubs[1].Discard(letter)).found
    await stubs[0].Retry(pb.RetryJobRequest(queue="life", token=(await stubs[2].Take(take)).job.token))
    assert not (await stubs[0].Take(take)).HasField("job")
    assert await api.db.queue("life").counts() == JobCounts(delayed=1)


async def test_a_stale_or_wrong_token_changes_nothing(api, stubs):
    await api.db.queue("stale").put(b"")
    stale = (await post(api, "stale/take", visibility="10ms")).json["job"]["token"]
    token = (await post(api, "stale/take", wait=60, visibility="1h")).json["job"]["token"]

    for verb in ("extend", "finish", "retry", "reject"):
        answer = await post(api, f"stale/{verb}", token=stale)
        assert answer.problem == (409, "LockLost") and not answer.json["maybe_applied"]
        for name, wrong in (("stale", token[:-4]), ("stale", "x"), ("other", token)):
            assert (await post(api, f"{name}/{verb}", token=wrong)).problem == (422, "InvalidRequest")
    async with refused(errors.LockLost, Status.FAILED_PRECONDITION):
        await stubs[0].Finish(pb.JobTokenRequest(queue="stale", token=stale))
    for wrong in ("", "é", f" {token}"):
        async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
            await stubs[0].Finish(pb.JobTokenRequest(queue="stale", token=wrong))
    assert await api.db.queue("stale").counts() == JobCounts(running=1)


async def test_bad_requests_are_refused(api, stubs):
    for body in ({"wait": 61}, {"wait": "soon"}, {"visibility": "0s"}, {"backoff": "long"}):
        assert (await post(api, "bad/take", **body)).problem == (422, "InvalidRequest")
    for body in ({"attempts": 0}, {"wait": -1}, {"timeout": 1}):
        assert (await post(api, "bad/take", **body)).status == 400
    assert (await api.post("missing/queues/bad/take", json={"wait": 60})).problem == (404, "UnknownKeyspace")
    await api.db.create_keyspace("leaderless", mode="leaderless", partitions=1)
    assert (await api.post("leaderless/queues/bad/take", json={"wait": 60})).problem == (422, "WrongMode")

    for call in (
        stubs[0].Take(pb.TakeJobRequest()),
        stubs[0].Take(pb.TakeJobRequest(queue="bad", wait_ms=60_001)),
        stubs[0].Take(pb.TakeJobRequest(queue="bad", attempts=10**6)),
        stubs[0].ListDeadLetters(pb.ListDeadLettersRequest(queue="bad", limit=1_001)),
        stubs[0].Requeue(pb.DeadLetterRequest(queue="bad", id="../due")),
    ):
        async with refused(errors.InvalidRequest, Status.INVALID_ARGUMENT):
            await call


async def test_a_doubtful_put_is_not_reported_as_repeatable(api, stubs, monkeypatch):
    monkeypatch.setattr(AsyncQueue, "put", AsyncMock(side_effect=errors.OutcomeUnknown()))
    assert (await post(api, "doubt/jobs", value="")).json["maybe_applied"]
    async with refused(errors.OutcomeUnknown, Status.UNKNOWN):
        await stubs[0].Put(pb.PutJobRequest(queue="doubt"))


async def test_an_outage_is_not_reported_as_an_empty_queue(api, monkeypatch):
    with monkeypatch.context() as outage:
        outage.setattr(JobStore, "first_entries", AsyncMock(side_effect=errors.NoLeader()))
        assert (await post(api, "outage/take", wait=0.01)).problem == (503, "NoLeader")
    assert (await post(api, "outage/take", wait=0.01)).json == {}


@pytest.mark.parametrize("protocol", ["http", "grpc"])
async def test_a_caller_that_leaves_waits_no_longer(api, protocol):
    async with long_poll(api, protocol, f"left-{protocol}"):
        await until_waiting(api, 1)
    await until_waiting(api, 0)


@pytest.mark.parametrize("protocol", ["http", "grpc"])
async def test_a_job_that_was_being_taken_returns_with_its_attempt(api, protocol, monkeypatch):
    queue = api.db.queue(f"returned-{protocol}")
    await queue.put(b"")
    is_taken, has_left, take = asyncio.Event(), asyncio.Event(), JobStore.take

    async def slow_take(store, entry):
        taken = await take(store, entry)
        is_taken.set()
        await has_left.wait()
        return taken

    monkeypatch.setattr(JobStore, "take", slow_take)
    async with long_poll(api, protocol, f"returned-{protocol}"):
        await until(is_taken.is_set, "the take")
    await until_waiting(api, 0)
    has_left.set()
    assert (await queue.take(timeout=TIMEOUT_S)).attempt == 1


async def test_waiting_calls_and_unused_queues_are_bounded(api, monkeypatch):
    monkeypatch.setattr(takers, "TAKERS_MAX", 2)
    monkeypatch.setattr(takers, "UNUSED_S", 0)
    async with long_poll(api, "http", "full"), long_poll(api, "grpc", "full"):
        await until_waiting(api, 2)
        assert [shared.calls for shared in takers_of(api)._queues.values() if shared.calls] == [2]
        assert (await post(api, "full/take")).problem == (429, "Overloaded")
    await until(lambda: all(each.name != b"full" for each in takers_of(api)._queues), "the end of an unused queue")

    monkeypatch.undo()
    before = len(takers_of(api)._queues)
    monkeypatch.setattr(takers, "UNUSED_QUEUES_MAX", before + 2)
    for number in range(5):
        await post(api, f"many-{number}/take", wait=0.01)
    assert len(takers_of(api)._queues) <= before + 2


async def test_a_stopping_node_sends_its_takers_elsewhere(tmp_path):
    async with running_cluster(tmp_path, 1) as cluster, api_of(cluster) as api:
        over_http = asyncio.create_task(post(api, "q/take", wait=60))
        over_grpc = QueuesStub(cluster.channel()).Take(pb.TakeJobRequest(queue="q", wait_ms=60_000), timeout=90)
        await until_waiting(api, 2)

        await cluster.listeners["n1"].drain(3_600)
        assert (await over_http).problem == (503, "NotReady")
        async with refused(errors.NotReady, Status.UNAVAILABLE):
            await over_grpc
        assert not takers_of(api)._queues
