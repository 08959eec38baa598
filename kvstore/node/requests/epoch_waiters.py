"""Holds requests until this node has a certain version (*epoch*) of the cluster's metadata.

The leader of the metadata group applies a change first, and the other nodes a moment later. A command such as the
creation of a keyspace sends each node a `RingRequest`, so that it returns only when they all know the change. The node
calls `answer_ready` at the end of a step.
"""

from kvstore.node.requests.messages import AdminResult
from kvstore.node.requests.open_requests import OpenRequests
from kvstore.node.step_output import StepOutput


class EpochWaiters:
    """Open requests (`RingRequest`), each with the epoch that it waits for."""

    def __init__(self, open_requests: OpenRequests) -> None:
        self._open_requests = open_requests
        self.waiting: dict[int, int] = {}

    def add(self, handle: int, epoch: int) -> None:
        """Add a request. It is answered at the end of the step if the node has that epoch already."""
        self.waiting[handle] = epoch

    def answer_ready(self, out: StepOutput, known: int) -> None:
        """Answer the requests whose epoch has come, and drop those that were closed."""
        for handle, epoch in list(self.waiting.items()):
            if epoch <= known:
                out.reply(handle, AdminResult())
            if epoch <= known or not self._open_requests.is_open(handle):
                del self.waiting[handle]
