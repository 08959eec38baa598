"""Keeps a client without a session from overtaking its own writes when it changes multileader replicas."""

from math import inf
from typing import Final

from kvstore.v1 import kv_pb2 as pb

SLOW_WRITE_S: Final = 0.1
"""After a write that takes longer, the client may leave its leader (`write_attempts.py`)."""
WAITING_CALL_MS_MIN: Final = 2_000
"""A call with less time does not wait for earlier writes: a leader that never gets them holds it for a second."""
MOVE_S: Final = 2.0
"""Seconds after a move to other leaders in which requests wait for what the client has seen."""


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
            if waited_s > SLOW_WRITE_S:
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
