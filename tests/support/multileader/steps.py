"""Common steps and conditions of scripted multileader tests."""

from collections.abc import Callable

from kvstore.core.ids import NodeId
from kvstore.replication.events import PeerUp, TimePassed
from kvstore.replication.multileader.messages import Message
from tests.support.multileader.cluster import MultileaderCluster

N1, N2, N3, SOME, ALL = map(NodeId, ("n1", "n2", "n3", "some", "all"))


def all_have(cluster: MultileaderCluster, key: bytes, value: bytes) -> bool:
    return all(cluster.tables[name].known(key).values == [value] for name in cluster.members)


def run_until(
    cluster: MultileaderCluster, is_enough: Callable[[], object], on_next: Callable[[Message], bool] = lambda _: True
) -> None:
    """Deliver message by message. `on_next` is called before each, and returns whether it arrives."""
    for _ in range(1_000):
        for name in cluster.names:
            cluster.sync(name)
        if is_enough():
            return
        if not cluster.in_flight:
            cluster.now += 100
            for name in cluster.names:
                cluster.handle_event(name, TimePassed())
        elif on_next(cluster.in_flight[0][2]):
            cluster.deliver()
        else:
            del cluster.in_flight[0]
    raise AssertionError("that never happens")


def join(cluster: MultileaderCluster, one: NodeId, other: NodeId) -> None:
    """Reconnect these leaders."""
    cluster.cut.discard(frozenset((one, other)))
    cluster.handle_event(one, PeerUp(other))
    cluster.handle_event(other, PeerUp(one))


def same_rows(cluster: MultileaderCluster) -> bool:
    first, *others = (table.rows for table in cluster.tables.values())
    return all(rows == first for rows in others)
