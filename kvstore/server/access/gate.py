"""The gate of a node: admits callers, and reports changes of their rights."""

from asyncio import TimerHandle
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from kvstore.access.state import Access, Login
from kvstore.server.access.authentication import Authenticator, Credentials
from kvstore.server.access.caller import Caller, NodeCaller
from kvstore.server.access.fairness import Scheduler
from kvstore.server.access.guard import Guard
from kvstore.server.access.limits import Connections, Rates, Refusals

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime

POLL_S: Final = 0.25
"""Seconds between two checks for the changes that come without a new ring: a token in use expires, or the node begins
or ceases to admit clients (`freshness.py`).
"""


class Gate:
    """Turns credentials into callers, and has the limits that apply to them."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self.authenticator = Authenticator(runtime)
        self.refusals = refusals = Refusals(runtime.metrics.registry)
        self.anonymous = self._new_caller(None)
        """The caller without credentials. It has every right until authentication is enabled, and none afterwards."""
        self.node_itself = NodeCaller(None, self.authenticator, runtime.wall, refusals.permission)
        self._callers: dict[Login, Caller] = {}
        self._watchers: dict[Callable[[], None], None] = {}
        self._access: Access | None = None
        self._timer: TimerHandle | None = None
        self.connections = Connections(runtime.config.limits, self.anonymous, refusals, runtime.metrics.registry)
        self.scheduler = Scheduler(runtime)
        self.guard = Guard(runtime, Rates(refusals))
        self.watch(self.guard.check_waiting)
        self._poll_later()

    async def authenticate(self, credentials: Credentials, address: str) -> Caller:
        """Return the caller of a client at this address. Raises Unauthenticated, Overloaded or NotReady."""
        if self.authenticator.access is None and credentials == Credentials():
            return self.anonymous  # it has no rights yet, but may wait for the ring
        login = await self.authenticator.authenticate(credentials, address)
        if login is None:
            return self.anonymous
        caller = self._callers.get(login)
        if caller is None:
            caller = self._callers[login] = self._new_caller(login)
            self._poll_later()
        return caller

    def watch(self, watcher: Callable[[], None]) -> None:
        """Call `watcher` after every change of users, roles or tokens, and when a token in use has expired."""
        self._watchers[watcher] = None

    def unwatch(self, watcher: Callable[[], None]) -> None:
        self._watchers.pop(watcher, None)

    def _new_caller(self, login: Login | None) -> Caller:
        return Caller(login, self.authenticator, self._runtime.wall, self.refusals.permission)

    def follow_metadata(self) -> None:
        """Notify the watchers if users, roles or tokens have changed. The runtime calls this with each new ring."""
        if self.authenticator.access is not self._access:
            self._access = self.authenticator.access
            self._publish()

    def _publish(self) -> None:
        self._callers = {login: caller for login, caller in self._callers.items() if not caller.is_refused}
        for watcher in list(self._watchers):
            watcher()
        self._poll_later()

    def _poll_later(self) -> None:
        has_bound = self.authenticator.freshness.bound_ms
        if self._timer is None and (self._access is None or has_bound or self._expiring_callers()):
            self._timer = self._runtime.loop.call_later(POLL_S, self._poll)

    def _poll(self) -> None:
        self._timer = None
        if self._runtime.ended.done():
            return
        self.authenticator.freshness.refresh()
        self.follow_metadata()
        if any(caller.is_refused for caller in self._expiring_callers()):
            self._publish()
        self._poll_later()

    def _expiring_callers(self) -> list[Caller]:
        access = self.authenticator.access
        tokens = access.tokens if access is not None and access.enabled else {}
        return [
            each for login, each in self._callers.items() if login.token in tokens and tokens[login.token].expires_ms
        ]
