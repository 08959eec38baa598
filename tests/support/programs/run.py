"""Runs programs on a simulated cluster, and records what their callers observe."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from itertools import permutations

from kvstore import codecs
from kvstore.errors import InvalidRequest, KvError, PreconditionFailed, TransactionConflict, TransactionError
from tests.support.programs.calls import (
    CONTAINER_PREFIX,
    HOUR_S,
    Abort,
    Document,
    done,
    make,
    shown,
    use_container,
    within,
)
from tests.support.programs.grammar import KEYS, STATES, Call, Event, containers_in
from tests.support.programs.testbed import open_testbed

REFUSED_FOR_EXPIRY = ("update", "counter:add")
"""The calls that a transaction refuses if they leave an expiry undecided. It may continue then."""


@dataclass
class Observed:
    results: dict = field(default_factory=dict)
    """By the number of a call or transaction: its result or the name of its error, in the last attempt."""
    arguments: dict = field(default_factory=dict)
    """By the number of a call: the earlier one whose result was its argument."""
    spans: dict = field(default_factory=dict, repr=False)
    """By the number of a call or transaction: when it began and ended."""
    after_steps: dict = field(default_factory=dict)
    """By the index of a step: what another client has read once the replicas agreed. Nothing is read during a fault."""


def observe(world, programs):
    """Run programs that have the same events in the same places, each on keys of its own.

    They share the cluster, its faults and all waiting, which cost far more than a few calls.
    """
    with open_testbed(world) as testbed:
        runs = [_Run(program, testbed, f"{number}/") for number, program in enumerate(programs)]
        testbed.gather(run.prepare() for run in runs)
        testbed.settle()
        testbed.gather(run.read_first_records() for run in runs)

        for index, steps in enumerate(zip(*(program.steps for program in programs), strict=True)):
            testbed.settle()  # the last reads may have logged an expiry, which followers learn like a write
            if isinstance(steps[0], Event):
                (event,) = set(steps)
                testbed.cause(event)
            else:
                for run, step in zip(runs, steps, strict=True):
                    run.play(step)

            testbed.settle()
            if not testbed.has_fault:
                testbed.gather(run.read_keys(index) for run in runs)
        return [run.observed for run in runs]


def _finish(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return ended.value
    raise AssertionError("a synchronous call has suspended its caller")


class _Refusal(Exception):
    """What a failing function raises, with the result of its call."""


class _Run:
    def __init__(self, program, testbed, prefix):
        self.kind = testbed.world.kind
        self.began = testbed.cluster.utcnow()
        self.observed = Observed()
        self._program = program
        self._testbed = testbed
        self._cluster = testbed.cluster
        self._prefix = prefix
        self._containers = containers_in(program)
        self._has_tasks = program.style == "tasks"
        self._attempts = Counter()
        self._results = {key: {} for key in KEYS}
        """The records and versions that calls have returned, by key and number of the call."""
        self._clocks = {key: {} for key in KEYS}
        """The clock of each sibling, and the step after which it was first read."""

        self._observer = self._space_of(testbed.observer)
        self._spaces = {name: self._space_of(client) for name, client in testbed.clients(program.style).items()}
        self._session = self._spaces["first"].session()
        self._session_client = "first"

    def _space_of(self, client):
        return client.space(self._prefix, codec=codecs.json)

    async def prepare(self):
        db = self._observer
        if "documents" in self._containers:
            await db.documents(CONTAINER_PREFIX + "/", Document).create_index("group")
        if STATES[self._program.states[0]]:
            for container in self._containers:
                await self._create(container)

        write = db.increment if self.kind.conflicts == "crdt" else db.put
        for key, state in zip(KEYS, self._program.states, strict=True):
            for value, hours in STATES[state]:
                await write(key, value, ttl=hours and hours * HOUR_S)
            if state == "expired":
                await write(key, 100, ttl=0.01)
            if state == "deleted":
                await write(key, 100)
                await db.delete(key)

    async def _create(self, container):
        """A keyspace with a default ttl creates no CRDT, so it gets a copy of one."""
        if not (self.kind.default_hours and container in ("counter", "set")):
            await use_container(self._observer, container, "add")
            return

        await self._testbed.observer.create_keyspace("originals", if_absent=True)
        originals = self._testbed.observer.keyspace("originals").space(self._prefix, codec=codecs.stored)
        await use_container(originals, container, "add")
        key = CONTAINER_PREFIX + container
        await self._observer.space(codec=codecs.stored).put(key, await originals.get(key))

    async def read_first_records(self):
        for key, record in (await self.read_keys(-1)).items():
            self._results[key][0] = record

    def play(self, step):
        (self._cluster.run if self._has_tasks else _finish)(self._step(step, None))

    async def read_keys(self, index):
        records = await self._observer.read_many(KEYS)
        values = [shown(record, self.began) for record in records.values()]
        contents = [await use_container(self._observer, container, "value") for container in self._containers]
        self.observed.after_steps[index] = values + contents

        for key, record in records.items():
            self._check_clocks(self._clocks[key], record, index)
        return records

    def _check_clocks(self, known, record, step):
        if self.kind.conflicts != "siblings":
            return
        for one, other in permutations(record.siblings, 2):
            assert one.clock.is_concurrent_with(other.clock)
            assert not one.clock.descends_from(other.clock)
        for sibling in record.siblings:
            assert record.clock.descends_from(sibling.clock)
            assert not record.clock.is_concurrent_with(sibling.clock)
            _, first_read = known.setdefault((sibling.value, sibling.written), (sibling.clock, step))
            later = [clock for clock, its_step in known.values() if its_step > first_read]
            assert not any(map(sibling.clock.descends_from, later)), "a write descends from no later one"

    # ── results as arguments ─────────────────────────────────────────────────────────────────────────────────────────

    def keep(self, call, db, result):
        is_plain = db is self._session or db in self._spaces.values()
        # A leader that is cut off rightly waits for the writes of a context from the other side.
        is_out_of_reach = self._testbed.has_fault and self.kind.mode == "multileader" and call.client == "first"
        if is_plain and not is_out_of_reach:
            self._results[call.key][call.number] = result
        return result

    def earlier(self, call, *, is_record=False):
        results = self._results[call.key]
        numbers = [number for number in reversed(results) if not is_record or hasattr(results[number], "siblings")]
        number = self.observed.arguments[call.number] = numbers[call.choice % len(numbers)]
        return results[number]

    # ── ways of combining calls ──────────────────────────────────────────────────────────────────────────────────────

    async def _step(self, workers, tx):
        if len(workers) == 1:
            await self._worker(workers[0], tx)
        elif self._has_tasks:
            await asyncio.gather(*(self._worker(parts, tx) for parts in workers))
        else:
            self._cluster.concurrently(*(partial(_finish, self._worker(parts, tx)) for parts in workers))

    async def _worker(self, parts, tx):
        for part in parts:
            if isinstance(part, Call) and part.pause_ms:
                await done((asyncio.sleep if self._has_tasks else self._cluster.sleep)(part.pause_ms / 1000))
            began = self._cluster.now
            work = self._call(part, tx) if isinstance(part, Call) else self._transaction(part)
            self.observed.results[part.number] = await self._cancelled_after(part.cancel_ms, work)
            self.observed.spans[part.number] = (began, self._cluster.now)

    async def _cancelled_after(self, ms, work):
        if ms is None:
            return await work
        try:
            async with asyncio.timeout(ms / 1000) as limit:
                return await work
        except TimeoutError:
            assert limit.expired()
            return "cancelled"

    def _function(self, body):
        return body if self._has_tasks else lambda tx: _finish(body(tx))

    def _session_at(self, client):
        if client != self._session_client:
            self._session = self._spaces[client].session(self._session.token)
            self._session_client = client
        return self._session

    async def _call(self, call, tx):
        async def fail(tx):
            raise _Refusal(await make(call, tx, self))

        db = self._spaces[call.client]
        try:
            if call.via == "bypassing":
                return await make(call, db, self)
            if call.via == "failing":
                return await done(db.transactional(self._function(fail))(tx))
            if call.via == "joined":
                return await done(db.transactional(self._function(lambda tx: make(call, tx, self)))(tx))
            return await make(call, tx or (self._session_at(call.client) if call.via == "session" else db), self)
        except _Refusal as refusal:
            return refusal.args[0]
        except (Abort, KvError) as error:
            is_harmless = call.via == "bypassing" or (call.name in REFUSED_FOR_EXPIRY and type(error) is InvalidRequest)
            if tx and not is_harmless and isinstance(error, TransactionError | InvalidRequest):
                raise
            if isinstance(error, PreconditionFailed) and not call.name.startswith("batch:"):
                return f"PreconditionFailed, with {shown(error.current, self.began)}"
            return type(error).__name__

    async def _transaction(self, transaction):
        async def body(tx):
            for step in transaction.steps:
                await self._step(step, tx)
            self._attempts[transaction.number] += 1
            if self._attempts[transaction.number] <= transaction.conflicts:
                raise TransactionConflict("the program asks for another attempt")
            if transaction.ending == "raise":
                raise Abort
            if transaction.ending != "return":
                await done(getattr(tx, transaction.ending)())

        if transaction.client == "doomed":
            db = self._space_of(self._testbed.doomed_client(transaction.cancel_ms))
        else:
            db = self._spaces[transaction.client]

        options = {"strategy": transaction.strategy, "level": transaction.level}
        try:
            match transaction.form:
                case "transaction":
                    await within(db.transaction(**options), body)
                case "run_transaction":
                    await done(db.run_transaction(self._function(body), **options))
                case "transactional":
                    await done(db.transactional(**options)(self._function(body))())
        except (Abort, KvError) as error:
            return type(error).__name__
