"""Keeps the calls of a transactional function inside its transaction.

Such a function may run many times. A write without `tx` would be repeated, and a read without `tx` is not validated.
So its client refuses both before it sends anything, unless the application has marked them with `independent`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.transactions.callers import open_scopes
from kvstore.client.transactions.corrected_call import call_with_tx
from kvstore.core.errors import InvalidRequest

if TYPE_CHECKING:
    from kvstore.client.aio.view import KeyspaceView

_OR_INDEPENDENT: Final = "If it should take effect by itself, put it into `with kvstore.independent():`"


class Scope:
    """A `with` block or a function that uses one attempt. The tasks that it starts keep it in their contexts."""

    def __init__(self, view: "KeyspaceView[Any]", tx_class: type | None = None, *, has_retries: bool = False) -> None:
        """`tx_class` is that of the transaction which a function gets. A block has none."""
        self.view = view
        self.tx_class = tx_class
        self.is_open = True
        self.refuses_plain_calls = tx_class is not None
        self._has_retries = has_retries
        self._has_independent_calls = False

    @property
    def may_run_again(self) -> bool:
        """Whether a further attempt is allowed, and would repeat no call outside the transaction."""
        return self._has_retries and not self._has_independent_calls

    def note_independent_call(self) -> None:
        self._has_independent_calls = True

    def enter(self) -> None:
        # Tasks that each start the next one inside a transaction would otherwise collect scopes without bound.
        around = (each for each in open_scopes.get() if each is None or each.is_open or each.refuses_plain_calls)
        open_scopes.set((*around, self))

    def leave(self, *, has_failed: bool) -> None:
        open_scopes.set(tuple(scope for scope in open_scopes.get() if scope is not self))
        self.is_open = False
        # The next attempt starts its own tasks, so those of a failed one must never write.
        self.refuses_plain_calls &= has_failed


@contextmanager
def independent() -> Iterator[None]:
    """Allow calls without `tx` in a transactional function. They take effect in each attempt, even in a failed one.

        @db.transactional
        def log_in(tx, user, password):
            if tx.get(f"password:{user}") != password:
                with kvstore.independent():
                    db.increment(f"failures:{user}")
                raise PermissionError(user)

    Do not write keys that the transaction uses: it would conflict, and then wait for its own lock until the timeout.
    """
    token = open_scopes.set((*open_scopes.get(), None))
    try:
        yield
    finally:
        open_scopes.reset(token)


def check_plain_call(view: "KeyspaceView[Any]", corrected: str | None = None) -> None:
    """Raise InvalidRequest if a call on this view bypasses a transactional function around it.

    `corrected` is the call with `tx`, if it is no method of a transaction; empty if there is none.
    """
    for scope in _binding_scopes(view):
        if not scope.refuses_plain_calls:
            continue
        if not scope.is_open:
            raise InvalidRequest(
                "this task was started by a transactional function whose attempt has failed; nothing was sent: "
                "start it after the function has returned, or in `with kvstore.independent():`"
            )

        corrected = call_with_tx(view, scope.view, scope.tx_class) if corrected is None else corrected
        step = f"write {corrected}" if corrected else "make this call before or after the function"
        raise InvalidRequest(
            f"a transactional function may run again, so it reaches data only through its tx; nothing was sent: "
            f"{step}. {_OR_INDEPENDENT}"
        )


def check_outermost(view: "KeyspaceView[Any]", function: str) -> None:
    """Raise InvalidRequest if a transactional function is called inside a transaction that it was not given."""
    if any(scope.is_open for scope in _binding_scopes(view)):
        raise InvalidRequest(
            f"{function} is called inside a transaction, but would commit without it; nothing was sent: "
            f"write {function}(tx, …). {_OR_INDEPENDENT}"
        )


def _binding_scopes(view: "KeyspaceView[Any]") -> Iterator[Scope]:
    """Yield the scopes of the view's client from the inside out, up to an `independent` block."""
    is_independent = False
    for scope in reversed(open_scopes.get()):
        if scope is None:
            is_independent = True
        elif scope.view.runtime is not view.runtime:
            continue
        elif is_independent:
            scope.note_independent_call()
        else:
            yield scope
