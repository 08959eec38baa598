"""Refuses the calls that have waited in gRPC for too long to be served.

gRPC's queue is first in, first out. Under overload it grows until each call leaves it just before its deadline, and all
work on them is wasted. A refusal is cheaper, so the calls behind it keep enough time.
"""

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, Final

from prometheus_client import Counter

from kvstore.server.call_queue import FLOODED
from kvstore.server.grpc_api.errors import Context, metadata_of, status_of

NEEDED_FACTOR: Final = 3
NEEDED_S_MAX: Final = 0.25
"""A call needs so many times the usual duration of its method, up to these seconds."""
NEW_WEIGHT: Final = 0.05
"""The weight of the latest call in the usual duration."""
REFUSAL_DECAY: Final = 0.999
"""Each refusal shortens the usual duration. If all calls were refused, nothing else would correct it."""

_STATUS: Final = status_of(FLOODED)
_METADATA: Final = metadata_of(FLOODED, _STATUS)


class LateCalls:
    """Serves the calls of one method, or refuses them while `has_backlog` holds."""

    def __init__(
        self, serve: Callable[[Any, Context], Awaitable[Any]], has_backlog: Callable[[], bool], refusals: Counter
    ) -> None:
        self._serve = serve
        self._has_backlog = has_backlog
        self._refusals = refusals
        self._usual_s = 0.0

    async def serve(self, request: Any, context: Context) -> Any:
        left_s = context.time_remaining()
        needed_s = min(NEEDED_FACTOR * self._usual_s, NEEDED_S_MAX)
        if left_s is not None and left_s < needed_s and self._has_backlog():
            self._refuse(context)
            return None

        began = monotonic()
        try:
            return await self._serve(request, context)
        finally:
            took_s = min(monotonic() - began, NEEDED_S_MAX)
            self._usual_s += NEW_WEIGHT * (took_s - self._usual_s)

    def _refuse(self, context: Context) -> None:
        self._usual_s *= REFUSAL_DECAY
        self._refusals.inc()
        context.set_code(_STATUS)
        context.set_details(str(FLOODED))
        context.set_trailing_metadata(_METADATA)
