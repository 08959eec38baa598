"""The invariants of writes accept a renewal that changes the expiry, and nothing else."""

import pytest
from msgspec.structs import replace

from chaos.simulation.driver import Driver
from kvstore.replication import write_rules
from kvstore.sim.cluster import SimSettings


def as_last_writer(siblings, copies):
    return tuple(replace(each, timestamp=each.renewed) for each in copies)


@pytest.mark.parametrize(
    "with_renewals, finding",
    [
        (write_rules.with_renewals, None),
        (as_last_writer, "a renewal changes more than the expiry"),
        (lambda siblings, copies: (), "a renewal changes more than the expiry"),
        (lambda siblings, copies: siblings, "a renewal loses against an expiry of its own replica"),
    ],
)
@pytest.mark.parametrize("mode", ["leaderless", "multileader"])
def test_a_renewal_keeps_the_last_writer_and_takes_effect(monkeypatch, mode, with_renewals, finding):
    monkeypatch.setattr(write_rules, "with_renewals", with_renewals)
    driver = Driver(SimSettings(nodes=1), mode)

    async def renew():
        await driver.testbed.wait_ready()
        db = driver.testbed.client()
        await db.create_keyspace("notes", mode=mode, conflicts="lww", replicas=1, partitions=1)
        await db.keyspace("notes").put("lunch", b"pizza", ttl=60)
        await db.keyspace("notes").persist("lunch")

    violation = driver.execute(lambda: driver.testbed.run(renew(), patience_s=60))
    assert (violation and violation.finding.partition(":")[0]) == finding
