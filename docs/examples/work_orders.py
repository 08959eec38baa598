"""Two sites and a tablet share work orders. They edit one order while they are cut off, and resolve the conflict."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from tempfile import TemporaryDirectory
from typing import Any

import click

import kvstore
from kvstore.testing import LocalCluster, SimCluster

KEYSPACE = "work"


@dataclass
class Order:
    title: str
    created: datetime
    status: str = "open"
    note: str = ""


class Desk:
    """What a site or a tablet does with the orders. It works the same with and without a network."""

    def __init__(self, name: str, db: kvstore.Space[bytes]) -> None:
        self.name = name
        self.orders = db.documents("orders/", Order)
        self.orders.create_index(("status", "-created"))

    def edit(self, key: str, **fields: Any) -> None:
        def change(order: Order | None) -> Order:
            if order is None:
                raise click.ClickException(f"there is no order {key}")
            return replace(order, **fields)

        self.orders.update(key, change)

    def show_open(self) -> list[str]:
        """Print and return the open orders, newest first. One in conflict has an exclamation mark."""
        page = self.orders.page({"status": "open"}, order_by="-created", limit=20)
        titles = [order.title + "!" * (key in page.conflicts) for key, order in page.items()]
        print(f"  {self.name}: {', '.join(titles)}")
        return titles

    def resolve_all(self) -> None:
        """Work that was done stays done, and no note is lost."""
        for record in self.orders.find(status="open").conflicts.values():
            versions = [sibling.value for sibling in record.siblings]
            status = "done" if any(each.status == "done" for each in versions) else versions[-1].status
            note = "; ".join(sorted({each.note for each in versions if each.note}))
            self.orders.resolve(record, replace(versions[-1], status=status, note=note))


def run(cluster: LocalCluster | SimCluster, device: kvstore.Database) -> None:
    """Play the story on real or simulated nodes. Each site is one node."""
    north = Desk("north", cluster.client(near="n1").keyspace(KEYSPACE))
    south = Desk("south", cluster.client(near="n2").keyspace(KEYSPACE))
    tablet = Desk("tablet", device)
    desks = [north, south, tablet]

    def settle() -> None:
        device.sync()
        cluster.settle()
        device.sync()

    def check(when: str, *expected: list[str]) -> None:
        print(when)
        if [desk.show_open() for desk in desks] != list(expected):
            raise click.ClickException(f"expected {expected}")

    for day, (desk, title) in enumerate(zip(desks, ("pump", "gate", "roof"), strict=True), start=1):
        desk.orders.put(title, Order(title, datetime(2030, 5, day, tzinfo=UTC)))
    settle()
    check("Open orders, newest first:", *[["roof", "gate", "pump"]] * 3)

    cluster.partition(["n1"])
    with device.offline():
        north.edit("gate", note="bring a ladder")
        south.edit("gate", status="cancelled")
        tablet.edit("gate", status="done", note="new hinge")
        check("During the cut:", ["roof", "gate", "pump"], ["roof", "pump"], ["roof", "pump"])
    cluster.heal()
    settle()
    check("After the cut:", *[["roof", "gate!", "pump"]] * 3)

    south.resolve_all()
    settle()
    check("After south has resolved it:", *[["roof", "pump"]] * 3)
    if gate := tablet.orders.get("gate"):
        print(f"On the tablet, the gate is {gate.status}: {gate.note}")


@click.command(help=__doc__)
def main() -> None:
    with LocalCluster(2) as cluster, TemporaryDirectory() as folder:
        cluster.client().create_keyspace(KEYSPACE, mode="multileader")
        with kvstore.open(folder, join=cluster.url, keyspace=KEYSPACE) as device:
            run(cluster, device)


if __name__ == "__main__":
    main()
