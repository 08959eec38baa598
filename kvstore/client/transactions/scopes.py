"""Keeps the calls of a transactional function or a `with` block inside its transaction.

A write without `tx` would outlast a rollback, and be repeated in each attempt. A read without `tx` is not validated.
So the client refuses both before it sends anything, unless the application has marked them with `independent`.
"""

import sys
from types import AsyncGeneratorType, FrameType, GeneratorType
from typing import TYPE_CHECKING, Any, Final
from weakref import ref

from kvstore.client.basics.callers import open_scopes
from kvstore.client.transactions.corrected_call import Keys, call_with_tx
from kvstore.core.errors import InvalidRequest

if TYPE_CHECKING:
    from kvstore.client.transactions.attempt import Attempt

type _Generator = GeneratorType[Any, Any, Any] | AsyncGeneratorType[Any, Any]
_OR_INDEPENDENT: Final = "If it should take effect by itself, put it into `with kvstore.independent():`"


class Scope:
    """One call of a transactional function. The tasks that it starts keep it in their contexts."""

    kind = "transactional function"
    has_passed_plain_calls = False
    """Whether it has allowed one. While a transaction is open, only the block of a suspended generator does."""

    def __init__(self, keys: Keys, tx_class: type) -> None:
        self.keys = keys
        self.tx_class = tx_class
        self.is_open = True
        self._has_failed = False

    @property
    def is_over(self) -> bool:
        """Whether it will refuse no further call. The tasks of a failed attempt must never write: the next one starts
        its own.
        """
        return not (self.is_open or self._has_failed)

    @property
    def refuses_plain_calls(self) -> bool:
        return not self.is_over

    def enter(self) -> None:
        # Tasks that each start the next one inside a transaction would otherwise collect scopes without bound.
        around = (each for each in open_scopes.get() if each is None or not each.is_over)
        open_scopes.set((*around, self))

    def leave(self, *, has_failed: bool) -> None:
        open_scopes.set(tuple(scope for scope in open_scopes.get() if scope is not self))
        self.is_open = False
        self._has_failed = has_failed

    def check_write_after_plain_calls(self) -> None:
        """Raise InvalidRequest if the code that now writes with `tx` may have made those calls."""


class BlockScope(Scope):
    """A `with` block. It is created by the method that enters the block."""

    kind = "transaction's block"

    def __init__(self, keys: Keys, tx_class: type, attempt: "Attempt") -> None:
        super().__init__(keys, tx_class)
        # Both are weak: a generator that its caller has dropped must end, and with it the block.
        self._attempt = ref(attempt)
        generator = _generator_around(sys._getframe(2))  # noqa: SLF001
        self._generator = generator and ref(generator)

    @property
    def is_over(self) -> bool:
        """A block runs only once, so nothing is left to protect after its commit or rollback."""
        attempt = self._attempt()
        return not self.is_open or attempt is None or attempt.end_state not in ("", "may be committed")

    @property
    def refuses_plain_calls(self) -> bool:
        """A generator shares its context with its caller, whose calls are not inside the block.

        Once the block has written, they are refused all the same: the generator may have yielded `tx` itself.
        """
        attempt = self._attempt()
        if attempt is None or self.is_over:
            return False
        return self._generator is None or _is_running(self._generator()) or bool(attempt.read_write_set.writes)

    def check_write_after_plain_calls(self) -> None:
        """A write during the `yield` shows that the generator has passed `tx` on, so its caller is inside the block."""
        generator = None if self._generator is None else self._generator()
        is_resumed = generator.ag_running if isinstance(generator, AsyncGeneratorType) else _is_running(generator)
        if not is_resumed:
            raise InvalidRequest(
                "a generator has passed its tx on, and calls without tx have been made since, which are neither "
                "validated nor rolled back; this write was refused: make them through tx. If they should take effect "
                "by themselves, put them into `with kvstore.independent():`"
            )


def _generator_around(frame: FrameType | None) -> _Generator | None:
    """Return the generator whose `with` statement runs in this frame, if there is one."""
    generator = None
    while frame is not None:
        if frame.f_globals.get("__name__") == "contextlib":
            generator = None  # the block of a `@contextmanager` or an ExitStack is that of its caller
        elif isinstance(frame.f_generator, GeneratorType | AsyncGeneratorType):
            generator = generator or frame.f_generator
        else:
            break
        frame = frame.f_back
    return generator


def _is_running(generator: _Generator | None) -> bool:
    if isinstance(generator, AsyncGeneratorType):
        # `ag_running` is true also while it awaits, when the tasks of its caller run.
        return generator.ag_frame is not None and generator.ag_frame.f_back is not None
    return generator is not None and generator.gi_running


def check_plain_call(keys: Keys, corrected: str | None = None) -> None:
    """Raise InvalidRequest if a call on these keys bypasses a transaction around it.

    `corrected` is the call with `tx`, if it is no method of a transaction; empty if there is none.
    """
    for scope in reversed(open_scopes.get()):
        if scope is None:  # an `independent` block
            return
        if scope.keys.runtime is not keys.runtime:
            continue
        if not scope.refuses_plain_calls:
            scope.has_passed_plain_calls = True
            continue
        if not scope.is_open:
            raise InvalidRequest(
                "this task was started by a transactional function whose attempt has failed; nothing was sent: "
                "start it after the function has returned, or in `with kvstore.independent():`"
            )

        corrected = call_with_tx(keys, scope.keys, scope.tx_class) if corrected is None else corrected
        step = f"write {corrected}" if corrected else "make this call before or after the transaction"
        raise InvalidRequest(
            f"a {scope.kind} reaches data only through its tx, because other calls are neither validated nor rolled "
            f"back; nothing was sent: {step}. {_OR_INDEPENDENT}"
        )
