"""Limits how many writes of other leaders a node applies in one step, over all its multileader partitions.

Leaders send their writes in `Commits` messages, up to a *window* of unacknowledged ones. A node that was away gets the
windows of all partitions and peers together. They may hold hundreds of thousands of writes, and in one step these would
delay its heartbeats and clients for many seconds. So the node asks `defers` before it delivers such a message, and
takes the waiting ones from `resume` in later steps. `out.commit_bytes` counts what the present step has taken.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from kvstore.core.ids import GroupId, NodeId
from kvstore.node.step_output import StepOutput
from kvstore.replication.multileader.messages import Commits
from kvstore.replication.multileader.settings import MultileaderSettings

STEP_BYTES_MAX = 128 << 10
"""Small writes of this size take some 50 ms. The last message of a step may exceed it."""
WAITING_MAX: Final = 4 * MultileaderSettings().messages_max
"""Messages that wait for each partition and sender. A sender exceeds its window only with empty probes, or when it
begins again after what was acknowledged, so the oldest messages are dropped.
"""


class _Link(NamedTuple):
    partition: GroupId
    sender: NodeId


class CommitBacklog:
    """The messages that wait for a later step. Partitions and senders take turns, so that each sees progress."""

    def __init__(self) -> None:
        self.deferred: dict[_Link, deque[Commits]] = {}

    def defers(self, out: StepOutput, partition: GroupId, sender: NodeId, message: Commits) -> bool:
        """Keep a message if it is not its turn, and return whether it was kept."""
        if out.commit_bytes < STEP_BYTES_MAX and (partition, sender) not in self.deferred:
            out.commit_bytes += sum(map(len, message.commits))
            return False
        self.deferred.setdefault(_Link(partition, sender), deque(maxlen=WAITING_MAX)).append(message)
        return True

    def resume(self, out: StepOutput) -> Iterator[tuple[GroupId, NodeId, Commits]]:
        """Yield one message, and more while the step has room for them."""
        while self.deferred:
            link = next(iter(self.deferred))
            waiting = self.deferred.pop(link)
            message = waiting.popleft()
            if waiting:
                self.deferred[link] = waiting
            out.commit_bytes += sum(map(len, message.commits))
            yield link.partition, link.sender, message
            if out.commit_bytes >= STEP_BYTES_MAX:
                return

    def on_peer_restarted(self, peer: NodeId) -> None:
        """Drop the messages of its earlier process: the new one must not get acknowledgements for them."""
        self.deferred = {link: waiting for link, waiting in self.deferred.items() if link.sender != peer}
