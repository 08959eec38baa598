"""Runs a program on a simulated cluster, and records what its callers observe."""

import asyncio
from dataclasses import dataclass, field
from functools import partial
from itertools import permutations

from kvstore import codecs
from kvstore.errors import ConflictError, InvalidRequest, PreconditionFailed, TransactionError
from kvstore.testing import SimCluster
from tests.support.programs.calls import CONTAINERS, HOUR_S, Document, done, make, shown, within
from tests.support.programs.grammar import KEYS, KINDS, Call

SETTINGS = {"raft": {"heartbeat_ms": 240}}
"""Heartbeats would take most of the CPU time."""
SETTLE_S = 0.05
"""A cancelled call has taken effect by then, if at all."""


class Abort(Exception):
    """The application's own error."""


@dataclass
class Observed:
    results: dict = field(default_factory=dict)
    """By the number of a call or transaction: its result or the name of its error, in the last attempt."""
    arguments: dict = field(default_factory=dict)
    """By the number of a call: the earlier one whose result was its argument."""
    committed: set = field(default_factory=set)
    after_steps: list = field(default_factory=list)
    """What another client has read after each step."""


def observe(program):
    with SimCluster(program.nodes, seed=program.seed, settings=SETTINGS, **KINDS[program.kind]) as cluster:
        return _Run(program, cluster).play()


def _finish(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return ended.value
    raise AssertionError("a synchronous call has suspended its caller")


class _Run:
    def __init__(self, program, cluster):
        self.program = program
        self.began = cluster.utcnow()
        self._cluster = cluster
        self._has_tasks = program.style == "tasks"
        self._observed = Observed()
        self._results = {key: {} for key in KEYS}
        """The records and versions that calls have returned, by key and number of the call."""
        self._clocks = {key: {} for key in KEYS}
        """The clock of each sibling, and the step after which it was first read."""

        self._observer = cluster.client().space(codec=codecs.json)
        self._db = (cluster.async_client() if self._has_tasks else cluster.client()).space(codec=codecs.json)
        # By default a session may miss the writes of other callers.
        fresh = {"leader": {"consistency": "linearizable"}, "leaderless": {"read": "quorum"}}
        self._session = self._db.session().with_options(**fresh.get(program.kind, {}))

    def play(self):
        self._prepare()
        for index, step in enumerate(self.program.steps):
            (self._cluster.run if self._has_tasks else _finish)(self._step(step, None))
            self._cluster.sleep(SETTLE_S)

            records = self._observer.read_many(KEYS)
            self._observed.after_steps.append([shown(record, self.began) for record in records.values()])
            for key, record in records.items():
                self._check_clocks(self._clocks[key], record, index)
        return self._observed

    def _prepare(self):
        db = self._observer
        if "documents:" in repr(self.program):
            db.documents(CONTAINERS + "/", Document).create_index("group")
        for key, state in zip(KEYS, self.program.states, strict=True):
            if state != "missing":
                db.put(key, 100, ttl=0.01 if state == "expired" else None)
            if state == "conflict":
                db.put(key, 200, ttl=HOUR_S)
            if state == "deleted":
                db.delete(key)

        self._cluster.sleep(SETTLE_S)
        for key, record in db.read_many(KEYS).items():
            self._results[key][0] = record
            self._check_clocks(self._clocks[key], record, -1)

    def _check_clocks(self, known, record, step):
        if self.program.kind == "leader":
            return
        for one, other in permutations(record.siblings, 2):
            assert not one.clock.descends_from(other.clock), "siblings are concurrent"
        for sibling in record.siblings:
            assert record.clock.descends_from(sibling.clock)
            _, first_read = known.setdefault((sibling.value, sibling.written), (sibling.clock, step))
            later = [clock for clock, its_step in known.values() if its_step > first_read]
            assert not any(map(sibling.clock.descends_from, later)), "a write descends from no later one"

    # ── results as arguments ─────────────────────────────────────────────────────────────────────────────────────────

    def keep(self, call, db, result):
        if db in (self._db, self._session):
            self._results[call.key][call.number] = result
        return result

    def earlier(self, call, *, is_record=False):
        results = self._results[call.key]
        numbers = [number for number in reversed(results) if not is_record or hasattr(results[number], "siblings")]
        number = self._observed.arguments[call.number] = numbers[call.choice % len(numbers)]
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
            work = self._call(part, tx) if isinstance(part, Call) else self._transaction(part, tx)
            self._observed.results[part.number] = await self._cancelled_after(part.cancel_ms, work)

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

    async def _call(self, call, tx):
        try:
            if call.via == "joined":
                return await done(self._db.transactional(self._function(lambda tx: make(call, tx, self)))(tx))
            return await make(call, tx or (self._session if call.via == "session" else self._db), self)
        except (ConflictError, PreconditionFailed, RuntimeWarning) as error:
            return type(error).__name__

    async def _transaction(self, transaction, enclosing):
        async def body(tx):
            for step in transaction.steps:
                await self._step(step, tx)
            if transaction.ending == "raise":
                raise Abort
            if transaction.ending != "return":
                await done(getattr(tx, transaction.ending)())

        options = {"strategy": transaction.strategy, "level": transaction.level}
        try:
            match transaction.form:
                case "transaction":
                    await within(self._db.transaction(**options), body)
                case "run_transaction":
                    await done(self._db.run_transaction(self._function(body), **options))
                case "transactional":
                    await done(self._db.transactional(**options)(self._function(body))())
        except (Abort, TransactionError) as error:
            return type(error).__name__
        except InvalidRequest as error:
            if enclosing or "enclosing transaction" not in str(error):
                raise
            return "refused"

        if transaction.ending != "rollback":
            self._observed.committed.add(transaction.number)
