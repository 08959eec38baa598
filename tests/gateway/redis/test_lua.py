"""The sandbox of scripts, without a cluster: conversions, isolation and limits."""

import asyncio

import pytest
import pytest_asyncio

from kvstore.gateway.redis.lua import pool as pool_module
from kvstore.gateway.redis.lua.pool import ScriptStopped, WorkerPool

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pool():
    pool = WorkerPool()
    yield pool
    pool.close()


async def echo(words):
    return {"err": b"ERR refused"} if words == [b"fail"] else [*words, None, 7, {"ok": b"OK"}]


async def run(pool, source, run_command=echo):
    return await pool.run(source.encode(), [b"k"], [b"\0\xff"], run_command)


RESULTS = {
    "return {3.9, -3.9, true, false, 'x', {KEYS[1], ARGV[1]}, nil, 1}": [3, -3, 1, None, b"x", [b"k", b"\0\xff"]],
    "return {redis.status_reply('FINE'), redis.error_reply('bad')}": [{"ok": b"FINE"}, {"err": b"ERR bad"}],
    "return redis.call('a', 1, 0.1, 1e15)": [b"a", b"1", b"0.1", b"1000000000000000", None, 7, {"ok": b"OK"}],
    "return redis.call('a')[2] == false": 1,
    "return redis.pcall('fail').err": b"ERR refused",
    "return {pcall(redis.call, 'fail')}": [None, b"ERR refused"],
    "return {xpcall(function() error('x', 0) end, string.upper)}": [None, b"X"],
    "return redis.pcall('a', nil)": {"err": b"ERR Command arguments must be strings or integers"},
    "return redis.sha1hex('')": b"da39a3ee5e6b4b0d3255bfef95601890afd80709",
    """return cjson.encode(cjson.decode('{"a":[1.5,null,true,{},"\\\\u00e9/"]}'))""": (
        '{"a":[1.5,null,true,{},"é\\/"]}'.encode()
    ),
    "return {type(cjson.decode('[[]]')[1]), type(select(2, pcall(cjson.decode, '{')))}": [b"table", b"string"],
    "return setmetatable({}, {__index = function() while true do end end})": [],
    "return {string.dump == nil, ('').dump == nil}": [1, 1],
}


@pytest.mark.parametrize("source", RESULTS)
async def test_results(pool, source):
    assert await run(pool, source) == ("return", RESULTS[source])


HIDDEN = "python os io debug package require load loadstring loadfile dofile getfenv setfenv newproxy coroutine print"
ERRORS = {
    **{f"return {name}": f"nonexistent global variable '{name}'" for name in HIDDEN.split()},
    "x = 1": "readonly table",
    "\x1bLua": "bytecode is not accepted",
    "return (": "Error compiling script",
    "redis.call('fail')": "ERR refused",
    "error({})": "ERR unknown error",
    "local function f() return 1 + f() end f()": "stack overflow",
}


@pytest.mark.parametrize("source", ERRORS)
async def test_errors(pool, source):
    kind, message = await run(pool, source)
    assert kind == "error" and ERRORS[source] in message.decode()


async def test_runs_share_no_state(pool):
    draw = "math.randomseed(1) return math.random(1e9)"
    _, seeded = await run(pool, "string.upper = nil; redis.call = nil; rawset(_G, 'x', 1); " + draw)
    await run(pool, "math.randomseed(1)")
    source = f"return {{('a'):upper(), type(redis.call), rawget(_G, 'x') == nil, math.random(1e9) ~= {seeded}}}"
    assert await run(pool, source) == ("return", [b"A", b"function", 1, 1])


LIMITS = {
    "while true do pcall(function() while true do end end) end": "instructions",
    "xpcall(function() while true do end end, function() while true do end end)": "instructions",
    "pcall(function() local s = ('x'):rep(1e6) while true do s = s .. s end end) return 1": "memory",
    "local t = {} t[1] = t return t": "nested",
    "local t = {} for i = 1, 30 do t = {t, t} end return t": "elements",
    "local s, t = ('x'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end return t": "16 MiB",
    "return {map = {}}": "RESP3",
}


@pytest.mark.parametrize("source", LIMITS)
async def test_limits_cannot_be_caught(pool, source):
    with pytest.raises(ScriptStopped, match=LIMITS[source]):
        await run(pool, source)


ENDLESS_MATCH = "return ('a'):rep(100):find(('a*'):rep(20) .. 'b')"


async def test_a_long_match_delays_no_other_script(pool, monkeypatch):
    slow = asyncio.create_task(run(pool, ENDLESS_MATCH))
    await asyncio.sleep(0)
    assert await run(pool, "return 1") == ("return", 1)
    assert slow.cancel()
    monkeypatch.setattr(pool_module, "RUN_S_MAX", 0.05)
    with pytest.raises(ScriptStopped, match="took more than"):
        await run(pool, ENDLESS_MATCH)


async def test_a_long_match_ends_at_the_limit_of_cpu_time(pool):
    with pytest.raises(ScriptStopped, match="CPU time"):
        await run(pool, ENDLESS_MATCH)
    assert await run(pool, "return 1") == ("return", 1)


async def test_a_failed_transaction_ends_the_script(pool):
    calls = []

    async def fail(words):
        calls.append(words)
        raise LookupError

    with pytest.raises(LookupError):
        await run(pool, "while true do pcall(redis.pcall, 'a') end", fail)
    assert calls == [[b"a"]]
    assert await run(pool, "return 1") == ("return", 1)
