"""Retries for unary calls: requests while leaders change, and queries for outcomes.

This project's client knows all nodes and follows leaders by itself. A client in another language, or grpcurl, has one
node and one call, so the node retries for it until the call's deadline (`retry`). This is safe because every write has
an operation id, the caller's or one created here, by which the store detects repetitions.

`first_known` finds the outcome of a write. In a leaderless partition all replicas are queried, as only those that the
write reached know it.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from kvstore.core.commands import Result
from kvstore.core.errors import KvError, NoLeader, NotConnected, NotLeader, NotReady, OutcomeUnknown, reason_of
from kvstore.core.ids import GroupId, Millis
from kvstore.node.requests.messages import Answer, Failure, OutcomeFound, OutcomeRequest, WriteRequest
from kvstore.server.process.clock import seconds

BACKOFF_S_MIN: Final = 0.02
BACKOFF_S_MAX: Final = 0.25
REPLY_SHARE: Final = 0.05
"""Retries end this part of the time early: a failure must reach the caller before gRPC reports the deadline."""
TRANSIENT_ERRORS: Final = frozenset(kind.code for kind in (NoLeader, NotConnected, NotLeader, NotReady, OutcomeUnknown))
"""Failures that end when a leader is elected. An overloaded or full node is reported to the caller at once."""


async def retry(
    send: Callable[[int], Awaitable[Answer]], deadline_ms: int, stopping: Callable[[], bool], *, once: bool = False
) -> Answer:
    """Call `send` with the remaining milliseconds until it succeeds, fails permanently, or no time is left.

    Between two attempts there is a random delay below a bound that doubles ("full jitter"). A node that is `stopping`
    makes one attempt only, as other nodes will serve. With `once`, a request that may have been applied is not
    repeated.
    """
    end = seconds() + deadline_ms / 1000
    reply_s = min(max(BACKOFF_S_MIN, deadline_ms / 1000 * REPLY_SHARE), BACKOFF_S_MAX)
    bound_s, maybe_applied = BACKOFF_S_MIN, False
    while True:
        answer = await send(int((end - seconds()) * 1000))
        if not isinstance(answer, Failure):
            return answer
        left_s = end - seconds()
        if answer.code not in TRANSIENT_ERRORS or stopping() or left_s < reply_s or (once and not answer.definite):
            return _as_unknown_outcome(answer, maybe_applied)
        maybe_applied = maybe_applied or not answer.definite
        await asyncio.sleep(min(random.uniform(0, bound_s), left_s / 2))
        bound_s = min(2 * bound_s, BACKOFF_S_MAX)


def _as_unknown_outcome(failure: Failure, maybe_applied: bool) -> Failure:
    """Return the failure to report: if an earlier attempt may have been applied, a definite failure of the last one
    is not definite for the call.
    """
    if not maybe_applied or not failure.definite:
        return failure
    reason = reason_of(failure.message)
    return Failure.of(OutcomeUnknown(f"an earlier attempt may have been applied; the last one failed: {reason}"))


class WriteAttempts:
    """Sends the attempts of one write without a single leader, each with its expiry and age
    (`replication/attempts.py`).
    """

    def __init__(
        self,
        request: WriteRequest,
        submit: Callable[[WriteRequest, int], Awaitable[Answer]],
        clock: Callable[[], Millis],
    ) -> None:
        self._request = request
        self._submit = submit
        self._clock = clock
        self._began_at = clock()
        self._maybe_applied = False

    async def send(self, left_ms: int) -> Answer:
        """Make an attempt. It expires after half of the call's time, so that another replica can get the rest."""
        now = self._clock()
        age_ms = now - self._began_at
        request = msgspec.structs.replace(
            self._request,
            expires_at=now + min(left_ms, (age_ms + left_ms) // 2),
            age_ms=max(1, age_ms) if self._maybe_applied else 0,
        )
        answer = await self._submit(request, left_ms)
        self._maybe_applied |= isinstance(answer, Failure) and not answer.definite
        return answer


# ── outcomes of writes ────────────────────────────────────────────────────────────────────────────────────────────────


_OUTCOME: msgspec.msgpack.Decoder[Result | None] = msgspec.msgpack.Decoder(Result | None)


async def first_known(
    requests: Sequence[OutcomeRequest], send: Callable[[OutcomeRequest], Awaitable[Answer]]
) -> tuple[GroupId, Result] | None:
    """Send all requests at once. Return the first known outcome, or None if all have answered and none knows it.

    If none of the answers has the outcome and a request failed, raise its error: that replica may know it.
    """

    async def query(request: OutcomeRequest) -> tuple[OutcomeRequest, Answer]:
        return request, await send(request)

    tasks = [asyncio.ensure_future(query(request)) for request in requests]
    failure: KvError | None = None
    try:
        for first in asyncio.as_completed(tasks):
            request, answer = await first
            if isinstance(answer, OutcomeFound):
                outcome = _OUTCOME.decode(answer.outcome)
                if outcome is not None:
                    return request.group, outcome
            else:
                failure = failure or _error_of(request, answer)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    if failure is not None:
        raise failure
    return None


def _error_of(request: OutcomeRequest, answer: Answer) -> KvError:
    assert isinstance(answer, Failure), f"{answer} is no outcome"
    error = answer.error()
    if not request.node:
        return error
    return type(error)(f"no other replica has seen the write, but {request.node} may have: {error}", **error.facts)
