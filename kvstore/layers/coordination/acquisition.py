"""One acquisition of a distributed lock (`lock.py`), from the call that waits for it until its release."""

from asyncio import Event
from threading import Thread

from kvstore.client.basics.callers import Caller, current_caller
from kvstore.client.foundation.renewal import Renewal
from kvstore.client.foundation.turn import Turn
from kvstore.clocks.versions import Version
from kvstore.layers.coordination.owned_key import OwnedKey


class Acquisition:
    """Each call of `acquire` has its own, so that its failure or a late response changes no other."""

    def __init__(self, client: int, key: OwnedKey) -> None:
        self.caller = current_caller()
        self.renewer: Caller | None = None
        """The thread or task that has renewed it last."""
        self.client = client
        """The client id. A forked process has another one, and the lock remains its parent's."""
        self.key = key
        self.fence = 0
        """0 while it waits."""
        self.renews = False
        """Whether the client renews it in the background."""
        self.renewal: Renewal | None = None
        self.has_reported_loss = False
        """Whether a call of `renew` has raised LockLost."""
        self.turn: Turn | None = None
        self.ended = Event()
        """Set when it has failed, or its release has begun."""
        self.is_release_unconfirmed = False
        """Whether a release has failed, so that the caller may repeat it."""

    @property
    def version(self) -> Version | None:
        """The version of its key; None while it waits, and once it is known to be lost."""
        if not self.fence or (self.renewal is not None and self.renewal.lost):
            return None
        return self.key.version

    @property
    def is_held(self) -> bool:
        return self.version is not None and not self.ended.is_set()

    def succeed(self, earlier: "Acquisition") -> None:
        """Act for the holder of a lost lock, if this caller has renewed the lock for it. So do further attempts."""
        was_released = earlier.fence and earlier.ended.is_set()
        if self.caller is earlier.renewer and earlier.version is None and not was_released:
            self.renewer = self.caller
            self.caller = earlier.caller

    def blocks(self, other: "Acquisition") -> bool:
        """Return whether another acquisition of the same lock object has to wait for the end of this one.

        A lost lock still blocks other callers: its own would take their lock for the lost one, and release it.
        """
        if self.ended.is_set() or self.client != other.client:
            return False
        is_lost = self.fence and self.version is None
        is_running = self.caller.is_alive() if isinstance(self.caller, Thread) else not self.caller.done()
        return not is_lost or (is_running and self.caller is not other.caller)

    def end(self) -> None:
        self.ended.set()
        if self.renewal is not None:
            self.renewal.stop()

    def leave_queue(self) -> None:
        if self.turn is not None:
            self.turn.close()
