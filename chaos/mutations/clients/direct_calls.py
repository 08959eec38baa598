"""Rules of the calls that the calling thread of a synchronous client sends itself."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, wrap_with
from kvstore.client.rpc.dispatcher import RequestDispatcher
from kvstore.client.rpc.request_batch import RequestBatch
from kvstore.client.rpc.write_requests import NO_NUMBER, OperationIdAllocator, WriteCall


def _with_new_operation_id(adopt: Callable[..., None]) -> Callable[..., None]:
    def broken(self: RequestDispatcher, batch: RequestBatch, *arguments: Any) -> None:
        if isinstance(batch, WriteCall):
            batch.first = 0
            batch._encoded = None
        adopt(self, batch, *arguments)

    return broken


def _without_direct_call(answered_below: Callable[..., int]) -> Callable[..., int]:
    def broken(self: OperationIdAllocator) -> int:
        if not self._is_direct():
            self.direct_first = NO_NUMBER
        return answered_below(self)

    return broken


RULES = (
    Rule(
        "direct-calls-keep-their-id",
        "A write that the dispatcher takes over from a calling thread keeps its operation id.",
        wrap_with(RequestDispatcher, "take_over", _with_new_operation_id),
    ),
    Rule(
        "direct-calls-count-as-unanswered",
        "No write of the event loop lets the nodes drop the result for which a calling thread waits.",
        wrap_with(OperationIdAllocator, "answered_below", _without_direct_call),
    ),
)
