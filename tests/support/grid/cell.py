"""What a scenario of the conformance grid works with: a simulated cluster, a keyspace of one kind, and two clients."""

import asyncio
from contextlib import nullcontext

from kvstore import codecs
from kvstore.core.limits import VALUE_BYTES_MAX

KEYSPACE = "grid"
DEVICE = "laptop"
PATIENCE_S = 60


class Cell:
    """`here` is the keyspace at n1, or at the offline leader, and `there` at n2. Values are JSON."""

    def __init__(self, cluster, kind, folder):
        self.cluster = cluster
        self.kind = kind
        self.folder = folder
        self.admin = cluster.client()
        self.admin.create_keyspace(
            KEYSPACE, partitions=2, hash_tags=True, value_bytes_max=VALUE_BYTES_MAX, **kind.settings
        )
        self.home = DEVICE if kind.mode == "offline" else "n1"
        self._tasks = []
        if kind.mode == "offline":
            self.client = cluster.device(DEVICE, keyspace=KEYSPACE)
            self._async_device = cluster.run(cluster.async_device(DEVICE, keyspace=KEYSPACE))
        else:
            self.client = cluster.client(near=self.home)
        self.here = space_of(self.client)
        self.there = space_of(cluster.client(near="n2"))

    def async_space(self, place):
        return space_of(self._async_device if place == DEVICE else self.cluster.async_client(near=place))

    # A value is written in the way that the kind has for it, so that scenarios about other things need not differ.

    def store(self, space, key, value):
        """Replace the value of a key."""
        if self.kind.policy == "crdt":
            space.register(key).assign(value)
        else:
            space[key] = value

    def add(self, space, key, value):
        """Write a new key, with either client."""
        return space.register(key).assign(value) if self.kind.policy == "crdt" else space.put(key, value)

    def add_bulk(self, rows):
        """Write new keys all at once."""
        space = self.async_space(self.home)
        if self.kind.policy == "crdt":
            self.together(*(self.add(space, key, value) for key, value in rows.items()))
        else:
            self.together(space.put_many(rows))

    # Time and concurrency.

    def settle(self):
        """Leave time for replication."""
        self.cluster.sleep(0.3)

    def until(self, condition):
        """Wait for a condition. Raises the error of any background task that fails meanwhile."""
        end = self.cluster.now + PATIENCE_S
        while not condition():
            for task in self._tasks:
                if task.done() and not task.cancelled():
                    task.result()
            assert self.cluster.now < end, "the condition never held"
            self.cluster.sleep(0.1)

    def together(self, *works):
        async def gather():
            results = await asyncio.gather(*works, return_exceptions=True)
            for result in results:
                if isinstance(result, Exception):
                    raise result
            return results

        return self.cluster.run(gather())

    def race(self, work):
        """Run `work(space, number)` here and there at the same time."""
        # A local write is so quick that it could reach n2 before that of n2's client, and would not be concurrent.
        with self.client.offline() if self.home == DEVICE else nullcontext():
            return self.together(work(self.async_space(self.home), 0), work(self.async_space("n2"), 1))

    def background(self, work):
        task = self.cluster._loop.create_task(work)
        self._tasks.append(task)
        return task

    def follow(self, place, **options):
        """Begin a watch, and return the list to which it appends its changes. A gap is a failure."""
        changes = []

        async def collect():
            async with self.async_space(place).watch(**options) as events:
                async for event in events:
                    assert event.kind != "compacted"
                    if event.key:
                        changes.append(event)

        task = self.background(collect())
        self.cluster.sleep(1)
        if task.done():
            task.result()
        return changes

    def restart_each_node(self):
        """Restart the nodes in turn. Yields each one while it is down."""
        for node in self.cluster.nodes:
            self.cluster.stop(node)
            yield node
            self.cluster.start(node)
            self.cluster.sleep(1)

    def close(self):
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            self.cluster.run(asyncio.wait(self._tasks))


def space_of(client, keyspace=KEYSPACE):
    return client.keyspace(keyspace).space(codec=codecs.json)


def bulk_rows():
    """Return 20 MB of values."""
    return {b"bulk:%03d" % number: str(number).ljust(50_000, "x") for number in range(400)}


def keys_of(events):
    return {event.key for event in events}
