"""The rule by which a session is silent: an answer is overdue, and nothing at all has arrived since it became owed.

A stopped process keeps its connections open, and a proxy answers the pings of HTTP/2 itself. So only a message in the
session shows that its node runs. Another call proves nothing, because a proxy may send it to another node.

Requests, the hello and pings each say by when the node should send something (`SilenceMonitor.expect`). The session
keeps the earliest of these times until its next message, even if the request ends sooner. So requests with short
deadlines show a silence, too. Overload is no silence: any message counts, the times follow the node's latency, and
none applies while the node says that it is busy, or while a large message is on its way.

A silent session is tried last, and is pinged until it answers. It is never closed for its silence, because a paused
node may still answer a write that cannot be repeated. Instead its address is dialled again (`spare_sessions.py`).
"""

from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from kvstore.client.rpc.transport import NetworkTransport, Transport

PING_INTERVAL_S: Final = 0.75
"""Seconds between the pings of a session that is silent, or that has only long polls and brings nothing."""


class Session(Protocol):
    """What this module uses of a `NodeConnection`."""

    transport: Transport | None
    is_silent: bool
    answer_due_at: float
    last_message_at: float
    pinged_at: float
    busy_until: float
    transferring_at: float

    @property
    def is_open(self) -> bool: ...

    @property
    def latency_bound_s(self) -> float: ...

    def post_ping(self) -> None: ...


class SilenceMonitor:
    """Decides which sessions are silent. `TimeoutMonitor` calls `check` from its timer."""

    def __init__(self, clock: Callable[[], float], check_by: Callable[[float], None]) -> None:
        self._clock = clock
        self.check_by = check_by
        """Lets the timeout monitor check the sessions no later than at this time."""

    def expect(self, session: Session, due_at: float) -> None:
        """Let a session become silent at this time, unless it brings a message first."""
        if due_at < session.answer_due_at and session.transport is not None:
            session.answer_due_at = due_at
            self.check_by(due_at)

    def ask(self, session: Session, within_s: float) -> None:
        """Ping a session, and expect an answer. If it cannot be written to, it owes the answer to an earlier call."""
        if session.is_open:
            session.post_ping()
            self.expect(session, self._clock() + max(within_s, session.latency_bound_s))

    def keep_asking(self, session: Session, now: float, within_s: float) -> None:
        """Ping a session that has brought nothing for a while."""
        if now >= max(session.last_message_at, session.pinged_at) + PING_INTERVAL_S:
            self.ask(session, within_s)

    def note_transfer(self, session: Session, now: float) -> None:
        """Expect nothing of a session while a large message crosses it: all answers wait behind that."""
        if isinstance(session.transport, NetworkTransport) and session.transport.is_transferring():
            session.transferring_at = now
            session.answer_due_at = inf

    def check(self, session: Session, now: float) -> float:
        """Apply the rule. Return the time of the next check; infinite if the session owes nothing."""
        if session.is_silent:
            self.keep_asking(session, now, PING_INTERVAL_S)
            return now + PING_INTERVAL_S

        due_at = max(session.answer_due_at, session.busy_until)
        if now >= due_at:
            session.is_silent = True
            self.ask(session, PING_INTERVAL_S)  # a node that runs is used again after one round trip
        return due_at
