"""Topologies: whose writes each leader sends to each other one (`log_shipping.py`).

    all-to-all   a ──▶ b, a ──▶ c       each sends its own writes to all others
    ring         a ──▶ b ──▶ c ──▶ a    each sends everything to the next one
    star         a ──▶ hub ──▶ b, c     each sends its own writes to the hub, which sends everything to all

No leader is sent its own writes. So every write reaches every leader once, if all agree which leaders are available.
While they disagree, a write may arrive twice or not at all; then the rule for writes that a leader has lacked for a
while applies.
"""

from collections.abc import Collection, Sequence

from kvstore.core.ids import NodeId
from kvstore.partitioning.keyspaces import ALL_TO_ALL, RING, STAR
from kvstore.replication.multileader.effects import Effects
from kvstore.replication.multileader.log_shipping import ShippingScope
from kvstore.replication.multileader.state import ReplicaState


class LogShipper:
    """Applies the topology as other leaders go and come back."""

    def __init__(self) -> None:
        self._unavailable: set[NodeId] | None = None
        self.topology = ALL_TO_ALL
        """By this one and the preferred hub, the links have their scopes."""
        self._preferred_hub = ""
        self.hub: NodeId | None = None
        """The present hub of a star."""

    def on_membership(self) -> None:
        """Make `update_scopes` assign the scopes again."""
        self._unavailable = None

    def update_scopes(self, state: ReplicaState, out: Effects) -> None:
        """Assign the scopes of all links again if the set of unavailable leaders has changed."""
        settings = state.settings
        links = state.links
        if settings.topology != self.topology or settings.hub != self._preferred_hub:
            self.topology = settings.topology
            self._preferred_hub = settings.hub
            self._unavailable = None  # so that the scopes are assigned below
            self.hub = None

        membership = state.membership
        unavailable = state.down | {peer for peer, link in links.items() if link.catching_up}
        if membership.step is not None:
            unavailable.update(membership.arriving, membership.leaving)
        if state.is_recovering:
            unavailable.add(state.me)

        if unavailable != self._unavailable:
            self._unavailable = unavailable
            leaders = membership.living if state.me not in membership.dead else (state.me,)
            found = scopes(state.me, leaders, unavailable, topology=settings.topology, hub=settings.hub)
            for peer, scope in found.items():
                links[peer].set_scope(scope, state, out)
            if settings.topology == STAR:
                self.hub = current_hub(state.me, leaders, unavailable, settings.hub)


def scopes(
    me: NodeId, leaders: Sequence[NodeId], unavailable: Collection[NodeId], *, topology: str, hub: str = ""
) -> dict[NodeId, ShippingScope]:
    """Return what the leader `me` sends to each of the others. `leaders` must have the same order everywhere.

    `unavailable`: leaders that forward nothing, perhaps including `me`: they are down, catching up, arriving or
    leaving. If the hub is one of them, or is no leader here, the first of the others is the hub.

    >>> scopes("n3", ["n1", "n2", "n3"], ["n1"], topology="ring")
    {'n1': <ShippingScope.ALL: 2>, 'n2': <ShippingScope.ALL: 2>}
    """
    if topology == RING:
        return _ring(me, leaders, unavailable)
    if topology == STAR:
        return _star(me, leaders, unavailable, hub)
    return {peer: ShippingScope.OWN for peer in leaders if peer != me}


def current_hub(me: NodeId, leaders: Sequence[NodeId], unavailable: Collection[NodeId], hub: str) -> NodeId:
    """Return the present hub of a star."""
    first = [leader for leader in leaders if leader == hub] + [leader for leader in leaders if leader != hub]
    return next((leader for leader in first if leader not in unavailable), me)


def _ring(me: NodeId, leaders: Sequence[NodeId], unavailable: Collection[NodeId]) -> dict[NodeId, ShippingScope]:
    """Send everything to the next forwarding leader, and to unavailable ones before it, which have no other source."""
    position = leaders.index(me)
    scope = ShippingScope.OWN if me in unavailable else ShippingScope.ALL
    found = {}
    for peer in (*leaders[position + 1 :], *leaders[:position]):
        found[peer] = scope
        if peer not in unavailable:
            scope = ShippingScope.NOTHING
    return found


def _star(
    me: NodeId, leaders: Sequence[NodeId], unavailable: Collection[NodeId], hub: str
) -> dict[NodeId, ShippingScope]:
    centre = current_hub(me, leaders, unavailable, hub)
    if me == centre:
        return {peer: ShippingScope.ALL for peer in leaders if peer != me}
    return {peer: ShippingScope.OWN if peer == centre else ShippingScope.NOTHING for peer in leaders if peer != me}
