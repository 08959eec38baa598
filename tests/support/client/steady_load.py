"""A steady load beside a transaction."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count


@asynccontextmanager
async def steadily(write, writers=4):
    """Calls `write` with new numbers, without a pause. None of the calls may fail."""
    numbers, stop = count(), asyncio.Event()

    async def writer():
        while not stop.is_set():
            await write(next(numbers))

    running = asyncio.gather(*[writer() for _ in range(writers)])
    await asyncio.sleep(0.05)
    try:
        yield
    finally:
        stop.set()
        await running
