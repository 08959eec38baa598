"""The same calls with the same faults have the same results, whichever thread sends them, and in either form."""

import asyncio
import sys
from collections import Counter
from random import Random

import pytest

import kvstore
from kvstore.client.rpc import direct_channel, proximity, slow_coordinator
from kvstore.client.sync import loop_thread
from kvstore.core.errors import KvError, NotReady, OutcomeUnknown, PermissionDenied
from kvstore.node.step.requests import Failure
from kvstore.server.access.guard import Guard
from kvstore.server.sessions.framed_endpoint import FramedEndpoint
from kvstore.server.sessions.session import ServerSession
from tests.support.client.direct_calls import until_direct
from tests.support.server.real_nodes import running_cluster

CALLS = 60
FAULTS = ("refused once", "denied", "unknown outcome", "late reply", "broken connection")


class Faults:
    """Lets the next request to the node suffer a fault, and counts the short calls."""

    def __init__(self, monkeypatch):
        self.next = None
        self.short_calls = Counter()
        submit, queue_reply, receive_short = Guard.submit, ServerSession._queue_reply, ServerSession.receive_short

        def faulty_submit(*arguments):
            if self._take("refused once"):
                raise NotReady("try again")
            if self.next == "denied":
                raise PermissionDenied("not now")
            return submit(*arguments)

        def faulty_reply(session, number, kind, arrived, answer):
            is_data = kind in ("read", "write")
            if is_data and self._take("unknown outcome"):
                queue_reply(session, number, kind, arrived, Failure.of(OutcomeUnknown("the answer was lost")))
            elif is_data and self._take("late reply"):
                loop = asyncio.get_running_loop()
                loop.call_later(direct_channel.WAIT_S + 0.02, late_reply, session, number, kind, arrived, answer)
            elif is_data and self._take("broken connection"):
                session.close("broken")
            else:
                queue_reply(session, number, kind, arrived, answer)

        def late_reply(session, *reply):
            queue_reply(session, *reply)
            session.flush()

        def counted(session, call, write_reply):
            self.short_calls[call.WhichOneof("body")] += 1
            receive_short(session, call, write_reply)

        monkeypatch.setattr(Guard, "submit", faulty_submit)
        monkeypatch.setattr(ServerSession, "_queue_reply", faulty_reply)
        monkeypatch.setattr(ServerSession, "receive_short", counted)

    def _take(self, fault):
        if self.next != fault:
            return False
        self.next = None
        return True


def without_short_calls(offer):
    """Let the node make the offer of 1.0."""

    def older(*arguments):
        made = offer(*arguments)
        made.ClearField("takes_short_calls")
        return made

    return older


def results_of(space, mode, seed, faults, prepare):
    """Make the calls of a seed. Return their results, and the writes that each key has got."""
    rng, results, versions = Random(seed), [], {}
    for number in range(CALLS):
        key = rng.choice(["a", "b", "c", f"new {number}", f"new {number}", ""])
        value = rng.choice([b"", b"\xc1marked", b"%d" % number, b"%d" % number, bytes(2_000)])
        prepare()
        faults.next = rng.choice(FAULTS) if rng.random() < 0.4 else None
        try:
            if rng.random() < 0.6:
                versions[key] = space.put(key, value)
                results.append("written")
            else:
                results.append(space.get(key, b"missing"))
        except KvError as error:
            results.append((type(error), error.definite, "operation" in error.facts))
        faults.next = None

    stored = {}
    for key, version in versions.items():
        record = space.read(key)
        assert record.version.wall == version.wall
        writes = space.history(key, limit=CALLS) if mode == "leader" else record.siblings
        stored[key] = [write.value for write in writes]
    assert sum(map(len, stored.values())) == results.count("written")
    return results, stored


@pytest.mark.parametrize(
    ("mode", "seed"),
    [
        pytest.param("leader", 1, marks=pytest.mark.detects("direct-calls-keep-their-id")),
        ("leaderless", 2),
        ("multileader", 3),
    ],
)
async def test_all_paths_agree(tmp_path, monkeypatch, mode, seed):
    def run(path):
        with kvstore.Client(cluster.members[0].client, timeout=30) as db:
            db.create_keyspace(path, mode=mode, partitions=2, value_bytes_max=1_024)
            space = db.keyspace(path).space("prefix:")
            prepare = (lambda: None) if path == "loop" else (lambda: until_direct(lambda: space.get("other")))
            return results_of(space, mode, seed, faults, prepare)

    faults = Faults(monkeypatch)
    monkeypatch.setattr(proximity, "SLOW_ANSWERS_MIN", sys.maxsize)
    monkeypatch.setattr(slow_coordinator, "SLOW_S_MIN", 30)
    async with running_cluster(tmp_path, 1) as cluster:
        short = await asyncio.to_thread(run, "short")
        assert faults.short_calls["write"] > 10 and faults.short_calls["read"] > 10
        faults.short_calls.clear()

        monkeypatch.setattr(FramedEndpoint, "offer", without_short_calls(FramedEndpoint.offer))
        assert await asyncio.to_thread(run, "protobuf") == short
        assert not faults.short_calls

        monkeypatch.setattr(loop_thread, "_has_direct_calls", lambda: False)
        assert await asyncio.to_thread(run, "loop") == short
