"""A sequential client that draws data calls from a seed, and compares each result with the dictionary."""

import asyncio
import json
from contextlib import nullcontext, suppress
from math import inf
from random import Random

import pytest

from kvstore import errors
from tests.support.model.dictionary import NEVER, SLACK_S, Dictionary, Expiry, Token, Value, last_expiry

PLAIN_KEYS = ("k:a", "k:b", "l:c")
SET_KEYS = ("k:set", "l:set")
NUMBER_KEY = "k:number"
LONG_TTLS_S = (600, 3600)
SIBLINGS_MAX = 4
COLLECTION_S = 2.5
COLLECTION_S_MAX = 15
"""A keyspace with transactions frees values only from ten seconds after a start."""
STEPS = {}
"""The weight of each step, and the property of the run that it needs."""


def step(weight, needs="kind"):
    def register(function):
        STEPS[function] = (weight, needs)
        return function

    return register


def encode(data):
    return json.dumps(sorted(data)).encode()


def decode(value):
    found = json.loads(value)
    return found if isinstance(found, int) else frozenset(found)


def union_of(key, values):
    return encode(frozenset().union(*map(decode, values)))


class Run:
    """`world` has the cluster and the clock, and `door` makes the calls that all interfaces have."""

    def __init__(self, seed, world, door):
        self.rng = Random(f"model {seed}")
        self.world = world
        self.door = door
        self.space = world.space
        self.kind = kind = world.kind
        self.log = []

        self.has_leader = kind.mode == "leader"
        self.plain_keys = () if kind.policy == "crdt" else PLAIN_KEYS
        self.set_keys = SET_KEYS[: 1 if self.has_leader else 2 * (kind.policy == "crdt")]
        self.has_number = bool(self.set_keys)
        self.keys = (*self.plain_keys, *self.set_keys, *[NUMBER_KEY] * self.has_number)
        self.has_contexts = not self.has_leader and kind.policy != "crdt"
        self.has_resolvers = kind.policy in ("siblings", "transactions")
        self.is_causal = kind.mode in ("multileader", "offline") and kind.policy != "lww"
        self.has_conditions = bool(self.plain_keys) and (self.is_causal or self.has_leader or self.has_resolvers)
        self.has_conditions &= (kind.mode, kind.policy) != ("leaderless", "siblings")
        self.level = {"level": "causal"} if self.is_causal else {}
        self.is_simulated = world.is_simulated

        self.model = Dictionary(kind, self.keys)
        self.shortage = None
        """`disk` or `quota`, while it is full."""
        self.may_lack_room = False
        self.began = 0.0
        self._names = 0
        self._favourite = self.rng.choice(self.keys)

    async def play(self, count):
        """Raises AssertionError, or the error of a call, with the steps up to it in a note."""
        steps = [each for each, (_, needs) in STEPS.items() if getattr(self, needs)]
        # A seed leaves some steps out, so that the others meet more often.
        weights = [STEPS[each][0] * self.rng.choice((0, 1, 1, 3)) + 0.01 for each in steps]
        try:
            for function in self.rng.choices(steps, weights, k=count):
                await self._take(function)
                if function in (wait_for_collection, restart):
                    await self._take(look_at_all)
            for function in (wait_for_collection, look_at_all) if self._ends_with_collection() else (look_at_all,):
                await self._take(function)
        except Exception as error:
            error.add_note("\n".join([f"{self.kind}, default ttl {self.world.default_ttl_s}:", *self.log]))
            raise

    def _ends_with_collection(self):
        return self.is_simulated and bool(self.model.expired) and self.rng.random() < 0.5

    async def _take(self, function):
        await self.pass_near_expiries()
        self.log.append(f"{self.began % 1000:.3f} {function.__name__}")
        self.may_lack_room = False
        next_expiry = min((each.earliest for each in self.model.expiries()), default=inf)
        try:
            await function(self)
        except errors.StorageFull:
            assert self.may_lack_room, "a write that needs no room was refused"
            self.note("refused")
        except AssertionError, errors.TransactionConflict, errors.ConflictError:
            if function in WAITS or self.world.now() < next_expiry:
                raise
        if function not in WAITS and self.world.now() >= next_expiry:
            await self._begin_again()

    async def pass_near_expiries(self):
        """Wait until no value can expire during a step of the usual length."""
        while True:
            self.began = self.world.now()
            self.model.advance(self.began)
            near = [each.latest for each in self.model.expiries() if each.earliest < self.began + self.world.step_s]
            if not near:
                return
            await asyncio.sleep(max(near) - self.began + 0.001)

    async def _begin_again(self):
        """A value has expired during a slow step, whose effect is therefore unknown."""
        self.note("too slow")
        self.world.slow_steps += 1
        await self.space.delete_range(everything=True)
        self.model = Dictionary(self.kind, self.keys)

    # ── choices ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def note(self, *facts):
        self.log[-1] += "".join(f" {fact}" for fact in facts)

    def key(self, among=None):
        among = among or self.keys
        key = self._favourite if self._favourite in among and self.rng.random() < 0.6 else self.rng.choice(among)
        self.note(key)
        return key

    def data(self):
        self._names += 1
        self.note(f"v{self._names:03}")
        return frozenset({f"v{self._names:03}"})

    def ttl(self):
        short_s = self.world.ttl_s
        ttl = self.rng.choice((None, None, None, short_s, short_s, 2 * short_s, *LONG_TTLS_S))
        self.note(f"ttl={ttl}")
        return ttl

    async def token(self, key):
        """Return the version of an earlier call, mostly of the last one."""
        tokens = self.model.entries[key].tokens
        if not tokens or self.rng.random() < 0.3:
            await self.check(key)
        position = -1 if self.rng.random() < 0.6 else self.rng.randrange(len(tokens))
        token = tokens[position]
        self.note("version of", sorted(sorted(value.data) for value in token.values))
        return token

    def needs_room(self, *, grows=True):
        """Allow a full disk to refuse the next write, and a quota if the write grows the live data."""
        self.may_lack_room = self.shortage == "disk" or (self.shortage == "quota" and grows)

    # ── the dictionary ───────────────────────────────────────────────────────────────────────────────────────────────

    def expiry(self, ttl):
        return Expiry.between(self.began + ttl, self.world.now() + ttl) if ttl else NEVER

    def record_put(self, key, data, ttl, version=None, replaces=None):
        value = Value(data, self.expiry(ttl or self.world.default_ttl_s))
        self.model.put(key, value, replaces)
        if version is not None:
            self.model.entries[key].tokens.append(Token(version, frozenset({value})))

    async def check(self, key):
        self.compare(key, await self.door.read(key))

    def compare(self, key, seen):
        """Compare what a read has found, and keep its version."""
        expected = self.model.visible(key)
        assert [decode(value) for value, _ in seen.values] == [each.data for each in expected], (key, seen, expected)
        for (_, expires), value in zip(seen.values, expected, strict=True):
            assert value.expiry.earliest <= (expires or inf) <= value.expiry.latest, (key, seen, expected)
        entry = self.model.entries[key]
        entry.tokens.append(Token(seen.version, frozenset(entry.values)))

    def expect(self, found, expected):
        assert found == expected, f"found {found}, expected {expected}"


# ── reads ────────────────────────────────────────────────────────────────────────────────────────────────────────────


@step(8)
async def read(run):
    await run.check(run.key())


@step(1)
async def scan(run):
    found = await run.door.scan()
    run.expect(list(found), sorted(key for key in run.keys if run.model.visible(key)))
    for key, seen in found.items():
        run.compare(key, seen)


@step(2)
async def get(run):
    key = run.key()
    expected = [value.data for value in run.model.visible(key)]
    try:
        value = await run.space.get(key) if run.rng.random() < 0.5 else (await run.space.get_many([key])).get(key)
    except errors.ConflictError:
        assert len(expected) > 1
    else:
        run.expect([] if value is None else [decode(value)], expected)
    run.expect(await run.space.exists(key), bool(expected))


@step(4, "has_resolvers")
async def get_with_resolvers(run, key=None):
    key = key or run.key()
    newest = await run.space.get(key, resolver="lww")
    assert (newest and decode(newest)) in run.model.newest_data(key), newest

    union = await run.space.get(key, b"[]", resolver=union_of)
    run.expect(decode(union), frozenset().union(*(value.data for value in run.model.visible(key))))


async def look_at_all(run):
    await scan(run)
    for key in run.keys if run.has_resolvers else ():
        await get_with_resolvers(run, key)


# ── puts and deletes ─────────────────────────────────────────────────────────────────────────────────────────────────


@step(6, "plain_keys")
async def put(run):
    key = run.key(run.plain_keys)
    if len(run.model.entries[key].values) < SIBLINGS_MAX:
        data = run.data()
        ttl = run.ttl()
        run.needs_room()
        run.record_put(key, data, ttl, await run.door.put(key, encode(data), ttl=ttl), replaces=())


@step(3, "has_contexts")
async def put_with_context(run):
    key = run.key()
    token = await run.token(key)
    data = run.data()
    ttl = run.ttl()
    run.needs_room()
    version = await run.door.put(key, encode(data), ttl=ttl, context=token.version)
    run.record_put(key, data, ttl, version, token.values)


@step(3)
async def delete(run):
    key = run.key()
    run.expect(await run.door.delete(key), bool(run.model.visible(key)))
    run.model.delete(key)


@step(1, "has_contexts")
async def delete_with_context(run):
    key = run.key()
    token = await run.token(key)
    await run.door.delete(key, context=token.version)
    run.model.delete(key, token.values)


@step(1)
async def delete_range(run):
    prefix = run.rng.choice(("k:", "l:"))
    run.note(prefix)
    keys = [key for key in run.keys if key.startswith(prefix) and run.model.visible(key)]
    run.expect(await run.door.delete_range(prefix), len(keys))
    for key in keys:
        run.model.delete(key)


@step(1, "plain_keys")
async def batch(run):
    written, deleted = run.rng.sample(run.plain_keys, 2)
    if run.shortage or len(run.model.entries[written].values) >= SIBLINGS_MAX:
        return  # a part of the batch might be refused
    run.note(written, "and delete", deleted)
    data = run.data()
    ttl = run.ttl()
    async with run.space.batch(atomic=run.world.partitions == 1 and run.rng.random() < 0.5) as writes:
        writes.put(written, encode(data), ttl=ttl)
        writes.delete(deleted)
    run.record_put(written, data, ttl, writes.versions[written], replaces=())
    run.model.delete(deleted)


@step(2, "plain_keys")
async def update(run):
    key = run.key(run.plain_keys)
    data = run.data()
    ttl = run.ttl()
    keep_ttl = run.rng.random() < 0.5
    run.note(f"{keep_ttl=}")
    before = run.model.visible(key)

    def change(value):
        run.expect(decode(value or b"[]"), frozenset().union(*(each.data for each in before)))
        return encode(data)

    run.needs_room(grows=not before)
    is_refused = run.kind.policy == "transactions" and keep_ttl and before and last_expiry(before) != NEVER
    with pytest.raises(errors.WrongMode) if is_refused else nullcontext():
        await run.space.update(key, change, ttl=ttl, keep_ttl=keep_ttl, resolver=union_of)

    if is_refused:
        return
    if keep_ttl and before:
        run.model.put(key, Value(data, last_expiry(before)))
    else:
        run.record_put(key, data, ttl)


# ── conditions and transactions ──────────────────────────────────────────────────────────────────────────────────────


async def _write_if(run, key, token, write):
    """Return whether the condition has held, and the result of the write."""
    outcomes = run.model.outcomes_of_condition(key, token)
    try:
        result = await write
    except errors.PreconditionFailed:
        assert False in outcomes, "the condition holds, but was refused"
        return False, None
    assert True in outcomes, "the condition does not hold, but was accepted"
    return True, result


@step(6, "has_conditions")
async def put_if(run):
    key = run.key(run.plain_keys)
    token = Token(None, frozenset()) if run.rng.random() < 0.3 else await run.token(key)
    condition = {"if_absent": True} if token.version is None else {"if_version": token.version}
    data = run.data()
    ttl = run.ttl()
    run.needs_room(grows=not token.values)
    write = run.door.put(key, encode(data), ttl=ttl, **condition, **run.level)
    has_held, version = await _write_if(run, key, token, write)
    if has_held:
        run.record_put(key, data, ttl, version)


@step(2, "has_conditions")
async def delete_if(run):
    key = run.key(run.plain_keys)
    token = await run.token(key)
    if token.version is not None:
        write = run.door.delete(key, if_version=token.version, **run.level)
        has_held, found = await _write_if(run, key, token, write)
        if has_held:
            run.expect(found, bool(token.values))
            run.model.delete(key)


@step(3, "has_conditions")
async def compare_and_write(run):
    compared = run.key(run.plain_keys)
    token = await run.token(compared)
    key = run.key(run.plain_keys)
    data = run.data() if run.rng.random() < 0.6 else None
    ttl = data and run.ttl()
    if data:
        run.needs_room()
    write = run.door.write_if(compared, token.version, key, data and encode(data), ttl, **run.level)
    has_held, _ = await _write_if(run, compared, token, write)
    if has_held and data:
        run.record_put(key, data, ttl)
    elif has_held:
        run.model.delete(key)


@step(3, "has_conditions")
async def transaction(run):
    """Move the union of a key's values to another key, or only delete both."""
    source, target = run.rng.sample(run.plain_keys, 2)
    run.note(source, target)
    data = run.data() if run.rng.random() < 0.7 else None
    ttl = data and run.ttl()
    rolls_back = run.rng.random() < 0.15
    options = run.level or {
        "level": run.rng.choice(("serializable", "snapshot")),
        "strategy": run.rng.choice(("optimistic", "pessimistic")),
    }
    run.note(options, f"{rolls_back=}")
    if data:
        run.needs_room()

    with suppress(InterruptedError):
        async with run.space.with_options(resolver=union_of).transaction(**options) as tx:
            expected = frozenset().union(*(value.data for value in run.model.visible(source)))
            run.expect(decode(await tx.get(source, b"[]")), expected)
            await tx.delete(source)
            await (tx.put(target, encode(data), ttl=ttl) if data else tx.delete(target))
            run.expect([await tx.get(source), await tx.get(target)], [None, data and encode(data)])
            if rolls_back:
                raise InterruptedError

        run.model.delete(source)
        run.model.delete(target)
        if data:
            run.record_put(target, data, ttl)


# ── edits and CRDTs ──────────────────────────────────────────────────────────────────────────────────────────────────


async def _change_expiries(run, key, call, new_expiry, *, prolongs=False):
    """Await a call that changes the expiry, and check its result."""
    changed = await call
    run.expect(changed, _record_expiries(run, key, new_expiry))
    if prolongs and not changed:
        for part in run.model.entries[key].values:  # of a merged value
            part.expiry = new_expiry(part.expiry) or part.expiry


def _record_expiries(run, key, new_expiry):
    """Change the expiry of each value to what the function returns, unless that is None. Return whether any did."""
    values = run.model.visible(key)
    expiries = [new_expiry(value.expiry) for value in values]
    if all(expiry is None for expiry in expiries):
        return False
    for value, expiry in zip(values, expiries, strict=True):
        run.model.change_expiry(key, value, expiry or value.expiry)
    return True


@step(5)
async def expire(run):
    key = run.key()
    ttl = run.ttl() or run.world.ttl_s
    only = run.rng.choice((None, None, "persistent", "expiring", "later", "earlier")) if run.door.has_only else None
    if any(abs(each.expiry.earliest - run.began - ttl) < 60 for each in run.model.entries[key].values):
        only = None  # the comparison would depend on the moment
    run.note(only)

    def new_expiry(old):
        is_later = run.began + ttl > old.latest
        holds = {"persistent": old == NEVER, "expiring": old != NEVER, "later": is_later, "earlier": not is_later}
        return run.expiry(ttl) if holds.get(only, True) else None

    run.needs_room(grows=False)
    await _change_expiries(run, key, run.door.expire(key, ttl, only=only), new_expiry, prolongs=only == "later")


@step(1)
async def expire_at(run):
    key = run.key()
    at = run.began + run.rng.choice((-5, 900))
    run.note(f"in {at - run.began:.0f} s")
    run.needs_room(grows=False)

    def new_expiry(old):
        delay_s = run.world.now() - run.began if at > run.began else 0  # a transaction turns the time into a ttl
        return Expiry.between(at, at + delay_s)

    await _change_expiries(run, key, run.door.expire(key, at=at), new_expiry)
    run.model.advance(run.began)


@step(2)
async def persist(run):
    key = run.key()
    run.needs_room(grows=False)
    await _change_expiries(run, key, run.door.persist(key), lambda old: None if old == NEVER else NEVER, prolongs=True)


@step(4, "has_number")
async def increment(run):
    amount = run.rng.randint(-3, 9)
    run.note(amount)
    ttl = run.ttl()
    run.needs_room()
    total = await run.door.increment(NUMBER_KEY, amount, ttl=ttl)
    (before,) = run.model.visible(NUMBER_KEY) or [Value(0, run.expiry(ttl or run.world.default_ttl_s))]
    run.expect(total, before.data + amount)
    run.model.put(NUMBER_KEY, Value(total, before.expiry))


@step(6, "set_keys")
async def add_to_set(run):
    key = run.key(run.set_keys)
    data = run.data()
    run.needs_room()
    if run.world.default_ttl_s and not run.model.visible(key):
        with pytest.raises(errors.InvalidRequest, match="default ttl"):
            await run.space.set(key).add(*data)
        return

    await run.space.set(key).add(*data)
    (before,) = run.model.visible(key) or [Value(frozenset())]
    run.model.put(key, Value(before.data | data, before.expiry))


@step(2, "set_keys")
async def remove_from_set(run):
    key = run.key(run.set_keys)
    (before,) = run.model.visible(key) or [Value(frozenset())]
    element = min(before.data, default="none")
    run.needs_room(grows=False)
    run.expect(await run.space.set(key).remove(element), bool(before.data))
    run.model.delete(key)
    if left := before.data - {element}:
        run.model.put(key, Value(left, before.expiry))


@step(1, "has_leader")
async def swap_or_pop(run):
    key = run.key(run.plain_keys)
    before = [encode(value.data) for value in run.model.visible(key)] or [None]
    if run.rng.random() < 0.5:
        run.needs_room(grows=False)  # the value is kept for a retry
        run.expect([await run.space.pop(key)], before)
        run.model.delete(key)
    else:
        data = run.data()
        ttl = run.ttl()
        run.needs_room(grows=before == [None])
        run.expect([await run.space.swap(key, encode(data), ttl=ttl)], before)
        run.record_put(key, data, ttl)


# ── time and machines ────────────────────────────────────────────────────────────────────────────────────────────────


@step(2)
async def wait_for_an_expiry(run):
    soon = [each.latest for each in run.model.expiries() if each.latest < run.began + 4 * run.world.ttl_s]
    await asyncio.sleep(min(soon, default=run.began) - run.began + SLACK_S)


@step(1, "is_simulated")
async def wait_for_collection(run):
    """Afterwards no replica stores the values that had expired before."""
    expired, run.model.expired = run.model.expired, []
    names = [(key, min(data)) for key, data in expired if isinstance(data, frozenset) and run.shortage != "disk"]
    alive = {name for entry in run.model.entries.values() for value in entry.values for name in _names_in(value)}

    def stored():
        records = ((name, *each) for key, name in names if name not in alive for each in run.world.records_of(key))
        return [(node, name) for name, node, record in records if name.encode() in record]

    await asyncio.sleep(COLLECTION_S)
    while stored() and run.world.now() < run.began + COLLECTION_S_MAX:  # noqa: ASYNC110 -- nodes signal nothing
        await asyncio.sleep(1)
    assert not stored(), f"these nodes still store expired values: {stored()}"


def _names_in(value):
    return value.data if isinstance(value.data, frozenset) else ()


@step(0.5, "is_simulated")
async def restart(run):
    if run.shortage != "disk":
        run.note(*await run.world.restart(run.rng))


@step(0.7, "is_simulated")
async def fill_or_free(run):
    if run.shortage is None:
        run.shortage = run.rng.choice(("disk", "quota"))
        await run.world.set_full(run.shortage, is_full=True)
    else:
        await run.world.set_full(run.shortage, is_full=False)
        run.shortage = None
    run.note(run.shortage)


WAITS = (wait_for_an_expiry, wait_for_collection, restart, fill_or_free)
"""The steps that make no data call."""
