"""Environment of a node: the interface for everything that a node needs from outside, and its failpoints.

The server and the simulator implement it: the disk, the network, clients and the timer. `execute_effects` carries out
the effects of a step through it.

Failpoints are named moments of a node's process at which a test can kill it or let it sleep. The server and the
simulator have the same ones: before and after each effect of a step, and around the calls that make a file durable.
"""

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from kvstore.core.errors import InvalidRequest
from kvstore.core.format_levels import FIRST_LEVEL
from kvstore.core.ids import Millis, NodeId
from kvstore.node.effects import Addressed, ClusterFormation, Effects, SetAside
from kvstore.node.requests.messages import Answer
from kvstore.storage.engine import DiskBatch


class Environment(Protocol):
    """The disk, network, clients and timer of one node."""

    def record_founding(self, founding: ClusterFormation) -> None:
        """Write the manifest. It is on disk when this returns."""
        ...

    def record_level(self, level: int) -> None:
        """Write this format level into the manifest, unless it has this or a later one. It is on disk when this
        returns.
        """
        ...

    def set_aside(self, keys: SetAside) -> None:
        """Write a file with lost writes. It is on disk when this returns."""
        ...

    def send(self, peer: NodeId, messages: list[Addressed]) -> None:
        """Send one frame, best effort: it may be lost, delayed or repeated, but never altered."""
        ...

    def persist(self, batch: DiskBatch, ticket: int) -> None:
        """Commit the batch durably, in the order of tickets, then give `Persisted(ticket)` to the node."""
        ...

    def write_rows(self, rows: DiskBatch, ticket: int) -> None:
        """Commit these rows, in the order of their tickets, then give `RowsWritten(ticket)` to the node.

        Rows are in other tables than log entries and hard states. A batch of log writes need not wait for rows, nor
        rows for it. Any other batch is written after the rows that were submitted before it, and before those submitted
        after it.
        """
        ...

    def reply(self, handle: int, answer: Answer) -> None: ...

    def publish_ring(self) -> None:
        """Notify watchers that the ring or a leader changed."""
        ...

    def fail(self, reason: str) -> None:
        """End this node for this reason."""
        ...

    def end_as_removed(self, reason: str) -> None:
        """End this node, because it was removed from the cluster."""
        ...

    def restart_as_new_incarnation(self, reason: str) -> None:
        """End this node, and restart it on the same disk as a new incarnation, which is recorded in the manifest."""
        ...

    def set_wake_up(self, when: Millis | None) -> None:
        """Step the node at this time (monotonic clock) at the latest; None: only when an event arrives."""
        ...


def execute_effects(effects: Effects, environment: Environment) -> None:
    """Carry out the effects of a step: first the manifest, then frames and disk writes in parallel.

    These frames do not depend on the disk writes of the same step. A step without a batch replies before it sends
    frames: clients wait for the replies, and the frames mostly have only a commit index.
    """
    if effects.failure is not None:
        environment.fail(effects.failure)
        return
    if effects.rollback_proof is not None:
        environment.restart_as_new_incarnation(effects.rollback_proof)
        return
    if effects.founding is not None:
        environment.record_founding(effects.founding)
    if effects.removal is not None:
        environment.end_as_removed(effects.removal)
        return
    if effects.level > FIRST_LEVEL:
        environment.record_level(effects.level)
    for keys in effects.set_aside:
        environment.set_aside(keys)
    if effects.batch is None:
        for handle, answer in effects.replies:
            environment.reply(handle, answer)
    for peer, messages in effects.send.items():
        environment.send(peer, messages)
    if effects.batch is not None:
        environment.persist(effects.batch, effects.ticket)
        for handle, answer in effects.replies:
            environment.reply(handle, answer)
    if effects.rows is not None:
        environment.write_rows(effects.rows, effects.rows_ticket)
    if effects.ring_changed:
        environment.publish_ring()
    environment.set_wake_up(effects.wake_at)


# ── failpoints ────────────────────────────────────────────────────────────────────────────────────────────────────────


STEP_POINTS = {"send": "send", "persist": "persist", "write_rows": "rows", "reply": "reply"}
"""The methods of `Environment` that have failpoints, and the names of these methods in the names of the failpoints."""

BEFORE_JOURNAL_SYNC = "before-journal-sync"
"""The record is written to the journal; only the kernel knows whether it is on disk."""
AFTER_JOURNAL_SYNC = "after-journal-sync"
"""The record is on disk, and the node has not been notified."""
BEFORE_COMMIT = "before-commit"
"""The transaction of the data file is filled, and nothing of it is written."""
AFTER_COMMIT = "after-commit"
"""The transaction is on disk, and the node has not been notified."""

POINTS: tuple[str, ...] = (
    *(f"{when}-{what}" for what in STEP_POINTS.values() for when in ("before", "after")),
    BEFORE_JOURNAL_SYNC,
    AFTER_JOURNAL_SYNC,
    BEFORE_COMMIT,
    AFTER_COMMIT,
)


class FailpointSpec(Protocol):
    """What happens to a process at a failpoint, when it gets there for the `visits`-th time."""

    @property
    def point(self) -> str: ...

    @property
    def visits(self) -> int: ...


T = TypeVar("T", bound=FailpointSpec)


class PendingFailpoints(Generic[T]):
    """The failpoints set in one process. Each triggers once, and never two at once."""

    def __init__(self) -> None:
        self._set: list[tuple[T, int]] = []

    def __bool__(self) -> bool:
        return bool(self._set)

    def put(self, *failpoints: T) -> None:
        """Set failpoints. Raises InvalidRequest if one has an unknown name; then none is set."""
        for failpoint in failpoints:
            if failpoint.point not in POINTS:
                raise InvalidRequest(f"unknown failpoint {failpoint.point!r}: expected one of {', '.join(POINTS)}")
        self._set += [(failpoint, failpoint.visits) for failpoint in failpoints]

    def clear(self) -> None:
        self._set.clear()

    def keep(self, is_wanted: Callable[[T], bool]) -> None:
        """Remove all failpoints that are not wanted."""
        self._set = [(failpoint, visits) for failpoint, visits in self._set if is_wanted(failpoint)]

    def visit(self, point: str) -> T | None:
        """Count that the process is at a failpoint. Return what was set there, if it triggers."""
        triggered: T | None = None
        left: list[tuple[T, int]] = []
        for failpoint, visits in self._set:
            visits -= failpoint.point == point
            if visits > 0 or triggered is not None:
                left.append((failpoint, visits))
            else:
                triggered = failpoint
        self._set = left
        return triggered
