"""Savepoints make each call of a joined function atomic within its transaction.

An exception undoes the writes of the call. Its reads stay, because the exception may depend on them. Concurrent calls
take turns, so that each sees the others as a whole, and can be undone alone.

A write belongs to the call in whose context it is made, so also to one that has started the writing task.
"""

from asyncio import Future, get_running_loop, timeout
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING

from kvstore.client.basics.callers import open_scopes
from kvstore.core.errors import TransactionError
from kvstore.data_model.commands import Command

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt
    from kvstore.client.transactions.read_write_set import ReadWriteSet, RoutedKey

current_savepoint: ContextVar["Savepoint | None"] = ContextVar("kvstore_savepoint", default=None)


class Savepoint:
    """One call of a joined function."""

    def __init__(self, attempt: "Attempt", given: "Savepoint | None" = None) -> None:
        """`given` is that of the `tx` which the function got. A thread of a pool has no other link to its caller."""
        self._attempt = attempt
        self._calls = attempt.read_write_set.joined_calls
        self.callers: set[Savepoint] = self._calls.around(given) | self._calls.around(current_savepoint.get())
        self.turn: Future[None] | None = None
        """Completes when the call may begin, if it has to wait."""
        self.follows_writes = False
        """Whether the transaction had writes when the call began."""
        self.has_failed = False
        self._before: dict[RoutedKey, list[Command]] = {}
        """The commands that each key had before the call's first write of it."""
        self._has_foreign_writes = False

    def belongs_to(self, calls: "JoinedCalls") -> bool:
        return self._calls is calls

    async def begin(self) -> None:
        """Wait until only its callers are running. Raises the errors of `Attempt.check`. `end` must follow always."""
        attempt = self._attempt
        if not self._calls.try_to_begin(self):
            await attempt.runtime.direct_calls.move_to_loop()
            self.turn = get_running_loop().create_future()
            self._calls.wait(self)
            with suppress(TimeoutError):
                async with timeout(attempt.expires_at - attempt.runtime.clock()):
                    await self.turn
            if self.turn.cancelled():
                raise attempt.expire()
            attempt.check()
        self.follows_writes = bool(attempt.read_write_set.writes)

    def note_own_write(self, written: "ReadWriteSet", key: "RoutedKey") -> None:
        if key not in self._before:
            self._before[key] = written.commands_of(key)

    def note_foreign_write(self, *, has_context: bool) -> None:
        """Such a write may rest on those of this call. One without a context may come from its thread pool."""
        self._has_foreign_writes |= bool(self._before) or not has_context

    def keep_writes(self) -> None:
        """Let the writes so far outlast an exception, as after the commit of a function that has not joined."""
        self._before = {}
        self._has_foreign_writes = False

    def end(self, *, has_failed: bool) -> None:
        """Undo the writes if the call has failed, and pass the turn on."""
        is_undone = self.has_failed or any(caller.has_failed for caller in self.callers)
        try:
            if has_failed and not is_undone:
                self.has_failed = True
                self._undo()
        finally:
            self._calls.remove(self)

    def _undo(self) -> None:
        if not self._attempt.is_open:
            return

        written = self._attempt.read_write_set
        if self._has_foreign_writes:
            message = (
                "a joined function has failed while another task or thread wrote, so it cannot be undone; nothing was "
                "written: make those writes in a transactional function that is given tx, or do not catch the exception"
            )
            written.refuse(TransactionError(message))
            return

        for key, commands in self._before.items():
            written.restore(key, commands)


class JoinedCalls:
    """The calls of joined functions in one attempt. Those that are running form a chain: each is inside the earlier."""

    __slots__ = ("_running", "_waiting")

    def __init__(self) -> None:
        self._running: list[Savepoint] = []
        self._waiting: dict[Savepoint, None] = {}
        """In the order of their arrival."""

    def is_any_running(self) -> bool:
        return bool(self._running)

    def around(self, savepoint: Savepoint | None) -> set[Savepoint]:
        """Return a call with its callers, if it is one of this attempt."""
        return {savepoint, *savepoint.callers} if savepoint and savepoint.belongs_to(self) else set()

    def try_to_begin(self, savepoint: Savepoint) -> bool:
        may_begin = self._may_begin(savepoint)
        if may_begin:
            self._running.append(savepoint)
        return may_begin

    def _may_begin(self, savepoint: Savepoint) -> bool:
        return savepoint.callers.issuperset(self._running)

    def wait(self, savepoint: Savepoint) -> None:
        self._waiting[savepoint] = None
        self._pass_turn()  # the running call may have ended while this one moved to the event loop

    def remove(self, savepoint: Savepoint) -> None:
        self._waiting.pop(savepoint, None)
        if savepoint in self._running:
            self._running.remove(savepoint)
            self._pass_turn()

    def _pass_turn(self) -> None:
        for savepoint in self._waiting:
            assert savepoint.turn is not None, "it waits"
            if not savepoint.turn.cancelled() and self.try_to_begin(savepoint):
                del self._waiting[savepoint]
                savepoint.turn.set_result(None)
                return

    def before_write(self, written: "ReadWriteSet", key: "RoutedKey") -> None:
        """Prepare the undoing of a write. Raises TransactionError in a task of a call that is undone already."""
        writer = current_savepoint.get()
        if writer is None and not self._running:
            return

        writers = self.around(writer)
        if any(each.has_failed for each in writers):
            raise TransactionError("this task was started by a joined function that has failed; nothing was written")
        for each in self._running:
            if each in writers:
                each.note_own_write(written, key)
            else:
                each.note_foreign_write(has_context=bool(writers or open_scopes.get()))
