"""The client's rules for writes without a single leader, where two nodes may each execute an attempt.

Such a write is never duplicated as a guess. It goes to another node after an error, after a broken connection, or when
its attempt has expired, which the node enforces (`replication/attempts.py`). New requests avoid a slow node instead.
"""

from math import inf
from typing import Final

from kvstore.client.rpc.request_batch import RequestBatch
from kvstore.v1 import kv_pb2 as pb

ATTEMPT_S_MIN: Final = 0.1
ATTEMPT_S_MAX: Final = 5.0
"""Shortest and longest life of a first attempt in seconds. The longest doubles with each attempt that times out."""
SLOW_S_MIN: Final = 0.1
SLOW_FACTOR: Final = 4
"""A write is slow if it takes this many seconds, and this many times as long as usual at its node."""
SLOW_RUN_S: Final = 0.5
"""A node is slow when slow writes in a row have taken this many seconds. One short stall moves no client."""
AVOID_FACTOR: Final = 10
AVOID_S_MAX: Final = 30.0
"""A slow node is avoided for this many times the duration of its write, up to this many seconds."""
READS_RETURN_S: Final = 1.0
"""Reads return to the node this many seconds later than writes, unless a write has returned."""
WAITING_CALL_MS_MIN: Final = 2_000
"""A call with less time does not wait for earlier writes: a leader that never gets them holds it for a second."""
MOVE_S: Final = 2.0
"""Seconds after a move to other leaders in which requests wait for what the client has seen."""


def attempt_s(batch: RequestBatch, usual_latency_s: float) -> float:
    """Return the seconds after which an attempt expires: half of the write's timeout. It is more at a distant node,
    and after a late refusal: on a slow link, the next attempt would expire on its way, too.
    """
    half_s = (max(batch.deadlines) - batch.first_sent) / 2
    expected_s = max(usual_latency_s, batch.answered_after_s)
    return max(min(half_s, ATTEMPT_S_MAX * 2.0**batch.timeouts), 2 * expected_s, ATTEMPT_S_MIN)


class SlowCoordinator:
    """Decides whether requests avoid a node that answers writes late.

    Reads move only after a write has, in both directions: the node of the last write may be the only one that has it.
    """

    __slots__ = ("_answered_at", "_last_s", "_reads_return_at", "_slow_run_s", "_usual_s", "_writes_return_at")

    def __init__(self) -> None:
        self._writes_return_at = self._reads_return_at = self._answered_at = -inf
        self._last_s = self._usual_s = self._slow_run_s = 0.0

    def on_write_answered(self, now: float, waited_s: float) -> None:
        self._last_s = waited_s
        if waited_s <= max(SLOW_S_MIN, SLOW_FACTOR * self._usual_s):
            self._usual_s += (waited_s - self._usual_s) / 4
            self._slow_run_s = 0.0
        else:
            self._slow_run_s += min(waited_s, now - self._answered_at)  # concurrent writes count once
        self._answered_at = now
        if self._slow_run_s >= SLOW_RUN_S:
            self._writes_return_at = now + min(AVOID_FACTOR * waited_s, AVOID_S_MAX)

    def is_much_faster_than(self, other: "SlowCoordinator") -> bool:
        """Compare the last writes. If all nodes are distant or busy, a move gains nothing."""
        return 2 * self._last_s < other._last_s

    def diverts(self, now: float, *, is_write: bool) -> bool:
        """Return whether a request should go to another replica."""
        if is_write:
            self._reads_return_at = self._writes_return_at + READS_RETURN_S if now < self._writes_return_at else -inf
        return now < self._reads_return_at


class SeenPositions:
    """What the client has last seen of each multileader partition.

    A client that moves to another leader may arrive there before its own last writes. A delete would then find nothing,
    and the value would appear later. So for a short time its requests wait for that position, as those of a session do:
    reads after a slow write, and all requests when it has found nearer nodes, or leaders refuse it during a split.
    """

    __slots__ = ("_moves_until", "_positions", "_slow_writes")

    def __init__(self) -> None:
        self._positions: dict[int, bytes] = {}
        """By partition: the leader's vector after the last write or slow read."""
        self._slow_writes: dict[int, tuple[bytes, float]] = {}
        """By partition: the vector after a slow write, and until when reads wait for it."""
        self._moves_until = -inf

    def on_slow_answer(self, receipt: pb.Receipt) -> None:
        if receipt.mode == "multileader" and receipt.position:
            self._positions[receipt.group] = receipt.position

    def on_write_answered(self, now: float, waited_s: float, receipt: pb.Receipt) -> None:
        if position := receipt.position:
            self._positions[receipt.group] = position
            if waited_s > SLOW_S_MIN:
                self._slow_writes[receipt.group] = position, now + 2 * waited_s

    def on_move(self, now: float) -> None:
        """Handle that the next requests may go to other leaders than the last ones."""
        self._moves_until = now + MOVE_S

    def add_requirement(self, now: float, call: pb.Call) -> None:
        """Let a call wait for what the client has seen, if that is due, unless it has a session or too little time."""
        position = b""
        if self._slow_writes and call.HasField("read"):
            position = self._position_of_slow_write(now, call.group)
        if not position and now < self._moves_until:
            position = self._positions.get(call.group, b"")
        if position and call.deadline_ms > WAITING_CALL_MS_MIN:
            kind = call.WhichOneof("body")
            if kind in ("read", "write", "page"):
                body = getattr(call, kind)
                body.after = body.after or position

    def _position_of_slow_write(self, now: float, group: int) -> bytes:
        position, until = self._slow_writes.get(group, (b"", -inf))
        if now < until:
            return position
        self._slow_writes.pop(group, None)
        return b""
