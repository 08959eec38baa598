"""Changes of rights at whole simulated nodes under faults. `KVSTORE_ACCESS_SEEDS=100` runs more seeds."""

import asyncio
import os
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest

from kvstore.access.rights import Grant, Right
from kvstore.core.errors import ChangeIncomplete, KvError, UnknownKeyspace
from kvstore.node.config import AuthConfig
from kvstore.v1 import access_pb2, admin_pb2
from tests.support.server.gated_simulation import GatedCluster

SEEDS = int(os.environ.get("KVSTORE_ACCESS_SEEDS", "1"))
BOUND_MS = 2_000
FAULTS = 6
FIRST_NAMES = [f"f{number:04}" for number in range(30)]
"""Granted at the start, so that a node that lags has the rights which are revoked."""
SHORT_MS = 100
"""The deadline of calls, so that changes are acknowledged within short faults, too."""


@dataclass
class Revocation:
    """An acknowledged removal of `read` on a prefix, and of `admin` on the keyspace of that name."""

    name: str
    at: float
    confirmed: set
    """The nodes that have it on their present disks."""


def grants_of(name):
    return Grant(Right.READ, "default", name.encode()), Grant(Right.ADMIN, name)


class History:
    """Changes rights at random nodes, and tries the revoked ones at all nodes."""

    def __init__(self, cluster, rng, bound_s):
        self.cluster, self.rng, self.bound_s = cluster, rng, bound_s
        self.granted, self.revoked, self.violations = list(FIRST_NAMES), [], []

    def running(self):
        return [name for name in self.cluster.nodes if self.cluster.state(name) == "up"]

    async def change_rights(self):
        for number in count():
            await asyncio.sleep(0.15)
            revokes = len(self.granted) > 1 and self.rng.random() < 0.6
            name = self.granted.pop(0) if revokes else f"p{number:04}"
            grants = [
                access_pb2.RoleGrant(right=g.right, keyspace=g.keyspace, prefix=g.prefix) for g in grants_of(name)
            ]
            role = access_pb2.RoleChange(name="app", **{"revoke" if revokes else "grant": grants})
            node, disks = self.cluster[self.rng.choice(self.running())], self.disks()
            with suppress(KvError):  # the outcome is unknown, so the name is not used again
                unconfirmed = []
                try:
                    await node.call("root", access_pb2.ChangeAccessRequest(alter_role=role), SHORT_MS)
                except ChangeIncomplete as error:
                    unconfirmed = error.facts["unconfirmed"].split(",")
                confirmed = {disk for disk in disks if disk[0] not in unconfirmed}
                if revokes:
                    self.revoked.append(Revocation(name, self.cluster.now, confirmed))
                else:
                    self.granted.append(name)

    def disks(self):
        return [(name, self.cluster[name].node.identity.incarnation) for name in self.cluster.nodes]

    async def try_reads(self):
        while True:
            await asyncio.sleep(0.1)
            for disk in self.disks():
                if disk[0] in self.running():
                    await self.try_reads_at(disk)

    async def try_reads_at(self, disk):
        node, now = self.cluster[disk[0]], self.cluster.now
        due = [each for each in self.revoked if disk in each.confirmed or 0 < self.bound_s < now - each.at]
        if due and await node.admits_read("app", due[-1].name.encode()):
            self.violations.append(f"{disk[0]} allows a read at {now:.2f} s after {due[-1]}")
        if await node.admits_read("", b"k"):
            self.violations.append(f"{disk[0]} is open at {now:.2f} s")

    async def try_admin_calls(self, node):
        """The keyspaces do not exist: UnknownKeyspace shows that a call has reached the metadata group."""
        while True:
            await asyncio.sleep(0.05)
            if self.revoked and node in self.running():
                last = self.revoked[-1]
                try:
                    await self.cluster[node].call("app", admin_pb2.DropKeyspaceRequest(name=last.name), SHORT_MS)
                except UnknownKeyspace:
                    self.violations.append(f"{node} allows an admin call at {self.cluster.now:.2f} s after {last}")
                except KvError:
                    pass


def inject_fault(cluster, rng):
    """Let one fault last for a while, and take it back."""
    name, seconds = rng.choice(cluster.nodes), rng.choice([0.4, 0.4, 3])
    kind = rng.choice(["partition", "partition", "kill", "wipe", "pause"])
    if kind == "partition":
        cluster.partition([name])
        cluster.sleep(seconds)
        cluster.heal()
    elif kind == "pause":
        cluster.pause(name)
        cluster.sleep(seconds)
        cluster.resume(name)
    else:
        is_whole = all(cluster[each].node.is_ready and not is_recovering(cluster[each].node) for each in cluster.nodes)
        cluster.kill(name)
        if kind == "wipe" and is_whole:
            cluster.wipe(name)
        cluster.sleep(seconds)
        cluster.start(name)
    cluster.sleep(rng.choice([0.1, 1]))


def is_recovering(node):
    return node.replicas.metadata_group.replica_metadata.is_recovering


@pytest.mark.parametrize("seed", range(SEEDS))
def test_revoked_rights_end_and_no_change_is_lost(seed):
    rng, bound_ms = Random(seed), 0 if seed % 2 else BOUND_MS
    with GatedCluster(seed=seed, partitions=1, auth=AuthConfig(stale_rights_ms_max=bound_ms)) as cluster:
        cluster.lock(*(grant for name in FIRST_NAMES for grant in grants_of(name)))
        history = History(cluster, Random(f"{seed}/clients"), bound_ms / 1000)
        clients = (history.change_rights(), history.try_reads(), *map(history.try_admin_calls, cluster.nodes))
        tasks = [cluster._loop.create_task(each) for each in clients]
        cluster.sleep(0.5)
        for _ in range(FAULTS):
            inject_fault(cluster, rng)
        assert all(task.cancel() for task in tasks), [task.exception() for task in tasks if task.done()]
        cluster.sleep(3)
        assert not history.violations, history.violations[0]
        assert history.revoked
        first, *others = (cluster[name].gate.authenticator.access for name in cluster.nodes)
        assert all(access == first for access in others)
        names = {grant.keyspace for grant in first.roles["app"]}
        assert names >= set(history.granted) and names.isdisjoint(each.name for each in history.revoked)
