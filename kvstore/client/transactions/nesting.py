"""Refuses a transactional function that would conflict with an enclosing transaction of its client, or wait for it.

Such a function is independent, so it commits first. If it changes what the enclosing transaction has read, that
runs again, and repeats the inner commit. If it needs a lock of the enclosing one, each waits for the other.

Released programs provoke conflicts with inner `with` blocks and plain calls, so neither is refused.
"""

from asyncio import sleep
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final

from kvstore.client.ignored_options import warn_once
from kvstore.client.transactions.callers import current_caller
from kvstore.client.transactions.read_write_set import RoutedKey
from kvstore.core.errors import InvalidRequest

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt

POLL_S: Final = 0.01
_REMEDY: Final = "pass the enclosing transaction on, as in function(tx, …), or make this call after it"

_scopes: ContextVar[tuple["Scope", ...]] = ContextVar("kvstore_transactions", default=())


class Scope:
    """The block or function that runs one attempt."""

    def __init__(self, attempt: "Attempt") -> None:
        self.attempt: Attempt | None = attempt
        """None after its end. The tasks that it has started keep the scope in their contexts."""
        self.caller = current_caller()
        self.enclosing = tuple(scope for scope in _scopes.get() if scope.attempt is not None)
        self.contested: set[RoutedKey] | None = None
        """For a function: the keys on which an earlier attempt depended, and which an inner transaction had written."""
        self.inner_writes: set[RoutedKey] = set()
        _scopes.set((*self.enclosing, self))

    @property
    def is_function(self) -> bool:
        return self.contested is not None

    def end(self) -> None:
        """The context is not reset, because a block may end in another one, as a dependency of FastAPI does."""
        if self.attempt is not None and self.contested is not None:
            self.contested.update(filter(self.attempt.depends_on, self.inner_writes))
            # At level snapshot no read is validated, but one fails if the old value is no longer kept.
            if conflict := self.attempt.conflict:
                self.contested.update((route, key) for route, key in self.inner_writes if key == conflict.key)
        self.attempt = None
        self.enclosing = ()

    def _rivals(self, inner: "Attempt") -> Iterator[tuple["Scope", "Attempt"]]:
        for scope in self.enclosing:
            outer = scope.attempt
            if outer is not None and outer.is_open and outer.runtime is inner.runtime:
                yield scope, outer

    async def check_lock(self, inner: "Attempt", key: RoutedKey, deadline: float, *, exclusive: bool) -> None:
        """Raise InvalidRequest if an enclosing transaction holds the lock."""
        for scope, outer in self._rivals(inner):
            if outer.blocks_lock(key, exclusive=exclusive):
                await self._refuse(inner, scope, key, "has locked it; nothing was written", deadline)

    async def check_commit(self, inner: "Attempt", deadline: float) -> None:
        """Raise InvalidRequest if the writes would make an enclosing transaction conflict."""
        for scope, outer in self._rivals(inner):
            # A block is not run again, and one that only reads its snapshot may well succeed.
            if not scope.is_function and outer.reads_snapshot and not outer.read_write_set.writes:
                continue

            keys = list(inner.read_write_set.writes)
            for key in keys:
                if scope.contested and key in scope.contested:
                    reason = "reads it later, and so runs again; the inner one was committed in the first attempt only"
                    await self._refuse(inner, scope, key, reason, deadline)
                elif outer.depends_on(key):
                    await self._refuse(inner, scope, key, "depends on it; nothing was written", deadline)
            scope.inner_writes.update(keys)

    async def _refuse(self, inner: "Attempt", scope: "Scope", key: RoutedKey, reason: str, deadline: float) -> None:
        """Raise InvalidRequest, unless the enclosing transaction ends first. It need not await its tasks."""
        if not self.is_function:
            if scope.is_function:
                warn_once(f"a `with` block commits again in each attempt of the function around it: {_REMEDY}")
            return

        if scope.caller is not self.caller:
            runtime = inner.runtime
            await runtime.direct_calls.move_to_loop()
            until = (runtime.clock() + deadline) / 2
            while scope.attempt is not None and runtime.clock() < until:  # noqa: ASYNC110 -- it may end on any thread
                await sleep(POLL_S)

        if scope.attempt is not None:
            _, name = key
            message = f"an inner transaction uses {name!r}, but the enclosing transaction {reason}: {_REMEDY}"
            raise inner.fail(InvalidRequest(message, key=name))


def mark_as_function(contested: set[RoutedKey]) -> None:
    """Note that the scope just entered is run again after a conflict. All its attempts pass the same set."""
    _scopes.get()[-1].contested = contested


@contextmanager
def as_plain_call() -> Iterator[None]:
    """Exempt the transactions with which the client implements a plain call, because no plain call is refused."""
    scopes = _scopes.get()
    _scopes.set(())
    try:
        yield
    finally:
        _scopes.set(scopes)
