"""The spans of the synchronous and the asyncio client, on a real node and on an embedded one."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

import kvstore
from kvstore import errors, tracing
from kvstore.testing import LocalCluster, SimCluster

pytestmark = pytest.mark.cluster


class Recorder:
    def __init__(self):
        exporter = InMemorySpanExporter()
        self.provider = TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(exporter))
        self.span = self.provider.get_tracer("test").start_as_current_span
        self.spans = exporter.get_finished_spans

    def tree(self, parent=None):
        """Return the spans as `parent(child child!Error)`."""
        words = []
        for span in sorted(self.spans(), key=lambda span: span.start_time):
            if span.parent == parent:
                error = "" if span.status.is_ok else "!" + span.attributes["error.type"]
                words.append(f"{span.name.split()[0]}{error}({self.tree(span.context)})".removesuffix("()"))
        return " ".join(words)


@pytest.fixture
def recorder(caplog):
    recorder = Recorder()
    tracing.instrument(recorder.provider)
    yield recorder
    tracing.uninstrument()
    assert [record for record in caplog.get_records("call") if record.name.startswith("opentelemetry")] == []


@pytest.fixture(scope="module")
def url():
    with LocalCluster(1) as cluster:
        yield cluster.url


@pytest.fixture(scope="module", params=["networked", "embedded"])
def db(request, url, tmp_path_factory):
    folder = tmp_path_factory.mktemp("db")
    with kvstore.open(folder) if request.param == "embedded" else kvstore.connect(url) as client:
        yield client


def test_a_span_follows_the_conventions(url, recorder):
    with kvstore.connect(url) as db:
        db.put_many({"a": b"1", "b": b"2"})
    (span,) = recorder.spans()
    assert (span.name, span.kind) == ("put_many default", SpanKind.CLIENT)
    assert dict(span.attributes) == {
        "db.system.name": "kvstore",
        "db.namespace": "default",
        "db.operation.name": "put_many",
        "db.operation.batch.size": 2,
        "server.address": "127.0.0.1",
        "server.port": int(url.rpartition(":")[2]),
    }


@dataclass
class User:
    name: str


def test_each_call_has_one_span(db, recorder):
    db.increment("number")
    db.counter("visits").add()
    db.hash("fields").value()
    db.documents("users:", User).put("1", User("Ada"))
    with db.lock("door"), db.batch() as batch:
        batch.put("a", b"1")
    assert db.get_many(iter(["a"])) == {"a": b"1"}
    assert recorder.tree() == (
        "increment counter.add hash.value documents.put lock.acquire batch.send lock.release get_many"
    )


def test_threads_keep_their_parents(db, recorder):
    def request(key):
        with recorder.span("request"):
            db.put(key, b"1")
            db.get(key)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(request, "abcdefgh" * 4))
    assert recorder.tree() == " ".join(["request(put get)"] * 32)


async def test_tasks_keep_their_parents(url, recorder):
    async def request(key):
        with recorder.span("request"):
            async with db.transaction() as tx:
                await tx.put(key, b"1")
            async for found, _ in db.scan(key):
                await db.get(found)

    async with kvstore.AsyncClient(url) as db:
        await asyncio.gather(request("task:1"), request("task:2"))
    assert recorder.tree() == " ".join(["request(transaction(put commit) scan get)"] * 2)


def test_a_transaction_may_begin_run_and_end_in_three_contexts(db, recorder):
    with recorder.span("request"):
        tx = copy_context().run(db.transaction().__enter__)
        copy_context().run(tx.put, "order", b"tea")
        copy_context().run(tx.__exit__, None, None, None)
        db.get("order")
    assert recorder.tree() == "request(transaction(put commit) get)"


def test_each_attempt_of_a_transaction_has_a_span(db, recorder):
    rivals = [b"rival"]

    def work(tx):
        tx.get("account")
        if rivals:
            with kvstore.independent():
                db.swap("account", rivals.pop())
        tx.put("account", b"1")

    db.run_transaction(work, strategy="optimistic")
    assert recorder.tree() == (
        "run_transaction(transaction!TransactionConflict(get swap put commit!TransactionConflict rollback) "
        "transaction(get put commit))"
    )


def test_an_error_of_the_application_ends_its_transaction(db, recorder):
    with pytest.raises(KeyError), db.transaction() as tx:
        raise KeyError(list(tx.scan("nothing")))
    db.get("a")
    assert recorder.tree() == "transaction!KeyError(scan rollback) get"


def test_leaving_a_scan_early_is_no_error(db, recorder):
    db.put("a", b"1")
    next(db.scan())
    assert recorder.tree() == "put scan"


def test_errors_reveal_neither_keys_nor_values(db, recorder):
    db.put("secret", b"secret")
    with pytest.raises(errors.PreconditionFailed, match="secret"):
        db.put("secret", b"secret", if_absent=True)
    assert recorder.tree() == "put put!PreconditionFailed"
    assert recorder.spans()[-1].attributes["db.response.status_code"] == "PreconditionFailed"
    assert not any("secret" in span.to_json() for span in recorder.spans())


def test_keys_are_recorded_on_request(db, recorder):
    tracing.instrument(recorder.provider, record_keys=True)
    db.space("user:").get(key=b"\xff")
    db.counter("visits").value()
    assert [span.attributes["kvstore.key"] for span in recorder.spans()] == [r"user:\xff", "visits"]


def test_uninstrument_restores_the_methods():
    before = dict(vars(kvstore.Space))
    tracing.instrument()
    tracing.instrument()
    tracing.uninstrument()
    assert vars(kvstore.Space) == before


def test_a_client_does_not_import_opentelemetry(url):
    script = f"import sys; from kvstore import *; connect({url!r}).get('a'); assert 'opentelemetry' not in sys.modules"
    subprocess.run([sys.executable, "-c", script], check=True)


def test_background_work_adds_no_spans(recorder):
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        with db.lease(3) as lease, db.election("e", ttl=3) as election, db.watch(group="g"), db.mirror("m"):
            lease.put("k", b"v")
            election.campaign(b"v")
            before = recorder.tree()
            cluster.sleep(20)
            assert recorder.tree() == before and not lease.lost
