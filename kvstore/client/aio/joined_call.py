"""AsyncJoinedCall: the block in which a joined function runs."""

from contextlib import suppress
from types import TracebackType

from kvstore.client.transactions.savepoints import Savepoint, current_savepoint
from kvstore.client.transactions.scopes import Scope
from kvstore.core.errors import ClientClosed


class AsyncJoinedCall:
    """Waits for the turn of a joined function, and undoes its writes after an exception. For internal use."""

    def __init__(self, savepoint: Savepoint, scope: Scope) -> None:
        self._savepoint = savepoint
        self._scope = scope
        """Its caller may be a thread that knows no scope."""
        self._around = current_savepoint.get()

    async def __aenter__(self) -> None:
        try:
            await self._take_turn()
        except BaseException:  # after Ctrl-C in a blocking program, the turn may have come nevertheless
            with suppress(ClientClosed):
                await self._end_turn(False)
            raise
        current_savepoint.set(self._savepoint)
        self._scope.enter()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._scope.leave(has_failed=kind is not None)
        current_savepoint.set(self._around)
        with suppress(ClientClosed):
            await self._end_turn(kind is not None)

    async def _take_turn(self) -> None:
        await self._savepoint.begin()

    async def _end_turn(self, has_failed: bool) -> None:
        self._savepoint.end(has_failed=has_failed)
