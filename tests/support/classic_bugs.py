"""Four bugs that only the application's own death, pause or clock reveals, each with its fix.

`tests/testing/test_worker_faults.py` runs this file as the tests of a user's project.
"""

import asyncio
import os
import time
from contextlib import suppress
from uuid import uuid4

import pytest

import kvstore
from kvstore.errors import KvError

NODES = int(os.environ.get("NODES", "3"))
pytestmark = [
    pytest.mark.kvstore(nemesis="kill-worker,pause-worker", seeds=50, nodes=NODES),
    pytest.mark.parametrize("is_mended", [False, True], ids=["planted", "mended"]),
]
db = kvstore.Client()


def retried(function, *arguments):
    while True:
        with suppress(KvError):
            return function(*arguments)
        time.sleep(0.1)


def test_two_writes(kv_sim, is_mended):
    def place_order(store, name):
        if store.get(f"order:{name}") is None:
            store.put(f"order:{name}", b"tea")
            store.put(f"invoice:{name}", b"4")

    def clerk():
        for name in "abcd":
            if is_mended:
                retried(db.run_transaction, place_order, name)
            else:
                retried(place_order, db, name)

    with kv_sim.chaos():
        kv_sim.concurrently(clerk)
    for name in "abcd":
        assert db.get(f"invoice:{name}")


async def test_cursor(kv_sim, is_mended):
    store = kv_sim.async_client()
    sent = set()

    async def send_next():
        cursor = int(await store.get("cursor", b"0"))
        if not is_mended:
            await store.put("cursor", b"%d" % (cursor + 1))
        await asyncio.sleep(0.05)
        sent.add(cursor)
        if is_mended:
            await store.put("cursor", b"%d" % (cursor + 1))

    async def consumer():
        while max(sent, default=0) < 5:
            with suppress(KvError):
                await send_next()

    async with kv_sim.chaos():
        await kv_sim.async_concurrently(consumer)
    assert sent >= set(range(6))


def test_fencing(kv_sim, is_mended):
    issued = []

    def next_number(store, fence):
        if is_mended:
            if fence < int(store.get("fence", b"0")):
                raise kvstore.errors.LockLost("there is a later leader")
            store.put("fence", b"%d" % fence)
        number = int(store.get("number", b"0")) + 1
        store.put("number", b"%d" % number)
        return number

    def lead():
        with db.lock("leader", ttl=1, renew=True) as lock:
            for _ in range(3):
                if not lock.lost:
                    issued.append(db.run_transaction(next_number, lock.fence) if is_mended else next_number(db, 0))

    with kv_sim.chaos():
        kv_sim.concurrently(lambda: retried(lead), lambda: retried(lead))
    assert len(issued) == len(set(issued))


def test_lease(kv_sim, is_mended):
    sold = []

    def claim(tx, me):
        if float(tx.get("until", b"0")) > time.time():
            raise kvstore.errors.LockHeld("the lease has not ended")
        tx.put("until", b"%f" % (time.time() + 1))
        tx.put("holder", me)

    def finish(tx, me, seat):
        if is_mended and tx.get("holder") != me:
            raise kvstore.errors.LockLost("the lease has another holder")
        tx.put("seat", b"%d" % seat)
        tx.delete("until")

    def sell():
        me = uuid4().hex[:6].encode()
        db.run_transaction(claim, me)
        seat = int(db.get("seat", b"0")) + 1
        db.run_transaction(finish, me, seat)
        sold.append(seat)

    with kv_sim.chaos():
        kv_sim.concurrently(lambda: retried(sell), lambda: retried(sell))
    assert len(sold) == len(set(sold))
