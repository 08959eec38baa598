"""The tasks of a layer end with the client."""

import asyncio

import pytest

from kvstore.client.basics.tasks import JOIN_TIMEOUT_S
from kvstore.client.foundation.foundation import Foundation
from kvstore.testing import SimCluster


@pytest.mark.parametrize(("is_released", "seconds_max"), [(True, 1), (False, JOIN_TIMEOUT_S + 1)])
def test_closing_ends_a_task_that_makes_no_call(is_released, seconds_max):
    async def main():
        await db.get("connected")
        base = Foundation.of(db)
        task = base.tasks.start(asyncio.Event().wait())
        if is_released:
            base.tasks.add_release(task.cancel)

        began = base.clock()
        await db.close()
        await asyncio.wait([task])
        assert task.cancelled() and base.clock() - began < seconds_max

    with SimCluster(1) as cluster:
        db = cluster.async_client()
        cluster.run(main())


def test_closing_makes_the_last_calls_before_the_releases():
    steps = []

    async def main():
        await db.put("held", b"1")
        base = Foundation.of(db)

        async def give_back():
            steps.append(await base.keys.delete("held"))

        base.tasks.add_release(lambda: steps.append(base.is_closed))
        base.tasks.add_last_call(give_back)
        await db.close()

    with SimCluster(1) as cluster:
        db = cluster.async_client()
        cluster.run(main())
        assert steps == [True, True] and cluster.client().get("held") is None


def test_a_task_may_close_its_client_which_ends_the_clean_ups_of_others():
    async def main():
        await db.get("connected")
        tasks = Foundation.of(db).tasks
        late = []

        async def start_cleanup_late():
            await asyncio.sleep(1)
            late.append(tasks.start_cleanup(asyncio.Event().wait()))

        tasks.start(start_cleanup_late())
        await tasks.start(db.close())
        await asyncio.wait(late, timeout=1)
        assert late[0].cancelled()

    with SimCluster(1) as cluster:
        db = cluster.async_client()
        cluster.run(main())
