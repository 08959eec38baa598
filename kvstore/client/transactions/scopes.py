"""Keeps the calls of a transactional function inside its transaction.

Such a function may run many times. A write without `tx` would be repeated, and a read without `tx` is not validated.
So its client refuses both before it sends anything, unless the application has marked them with `independent`.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from traceback import walk_stack
from typing import TYPE_CHECKING, Any, Final

from kvstore.core.errors import InvalidRequest

if TYPE_CHECKING:
    from kvstore.client.aio.view import KeyspaceView

open_scopes: ContextVar[tuple["Scope | None", ...]] = ContextVar("kvstore_transactions", default=())
"""The transactions around a call, the innermost last. None stands for an `independent` block."""
_OR_INDEPENDENT: Final = "If it should take effect by itself, put it into `with kvstore.independent():`"


class Scope:
    """The `with` block or the function that runs one attempt. The tasks that it starts keep it in their contexts."""

    def __init__(self, view: "KeyspaceView[Any]", *, is_function: bool = False, has_retries: bool = False) -> None:
        self.view = view
        self.is_open = True
        self.refuses_plain_calls = is_function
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

        corrected = _call_with_tx(view, scope.view) if corrected is None else corrected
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


# --- the corrected call, for the message ------------------------------------------------------------------------------

_SUBSTITUTES: Final = {
    "exists": "read(…).exists",
    "read_many": "get_many(…)",
    "begin_scan": "scan(…)",
    "write": "put(…)",
    "resolve": "put(…)",
    "erase": "delete(…)",
    "put_many": "put(…) in a loop",
    "batch": "put(…) in a loop",
    "delete_range": "delete(…) in a loop",
}
"""By method or handle, the replacements for what a transaction lacks."""


def _call_with_tx(used: "KeyspaceView[Any]", of_tx: "KeyspaceView[Any]") -> str:
    """Return the application's present call as a call on `tx`; empty if a transaction has no such method."""
    from kvstore.client.aio.transaction import AsyncTransactionSpace  # it imports this module

    owner, method = _public_method()
    if method in ("transaction", "run_transaction"):
        return "function(tx, …) instead of beginning another transaction"

    # A handle such as `Counter` comes from the method of the same name.
    handle = "" if owner.endswith(("Space", "Client")) else owner.lower()
    call = _SUBSTITUTES.get(handle or method, f"{handle}(…).{method}(…)" if handle else f"{method}(…)")
    if not hasattr(AsyncTransactionSpace, call.partition("(")[0]):
        return ""

    space = "tx"
    if used.keyspace != of_tx.keyspace or not used.prefix.startswith(of_tx.prefix):
        space = f"tx.keyspace({used.keyspace!r})"
        of_tx = of_tx.of_keyspace(used.keyspace)
    rest = used.prefix.removeprefix(of_tx.prefix)
    prefix = repr(rest.decode() if rest.isascii() else rest)

    if handle == "documents":
        return f"{space}.documents({prefix}, …).{method}(…)"
    if used.codec is not of_tx.codec:
        return f"{space}.space({prefix}, codec=…).{call}"
    return f"{space}.space({prefix}).{call}" if rest else f"{space}.{call}"


def _public_method() -> tuple[str, str]:
    """Return the class, without "Async", and the name of the method through which the present call has entered."""
    owner = method = ""
    for frame, _ in walk_stack(sys._getframe()):  # noqa: SLF001
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("kvstore."):
            break
        name, _, function = frame.f_code.co_qualname.partition(".")
        is_public = function.isidentifier() and not function.startswith("_")
        if is_public and (name.startswith("Async") or name in ("DataSpace", "Documents")):
            owner, method = name.removeprefix("Async"), function
    return owner, method
