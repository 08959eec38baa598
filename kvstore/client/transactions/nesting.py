"""Handles the *side writes* of a transaction: those that its block or function makes without `tx`.

A side write commits at once. If the transaction depends on its key, that conflicts, and its function runs again and
repeats the write. Released programs make side writes on purpose, so this is logged, and not refused. If the write was
that of an inner transactional function, the repeat is avoided, too: see `FunctionCall`.
"""

from asyncio import sleep
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from kvstore.client.ignored_options import warn_once
from kvstore.client.transactions.call_state import Run, SavedResult
from kvstore.client.transactions.callers import current_caller, line_of, open_scopes
from kvstore.core.errors import InvalidRequest
from kvstore.data_model.refusals import conflict_error

if TYPE_CHECKING:
    from kvstore.client.aio.view import KeyspaceView
    from kvstore.client.rpc.routing import Route
    from kvstore.client.transactions.attempt import Attempt
    from kvstore.client.transactions.read_write_set import KeyState, RoutedKey

T = TypeVar("T")
States = dict["RoutedKey", "KeyState | None"]
"""The state of each key; None if nothing can confirm it."""
POLL_S: Final = 0.01
SIDE_WRITES_MAX: Final = 1000
_REMEDY: Final = "use the enclosing transaction, as in tx.put(…) or function(tx, …), or make this call after it"
_REPEAT: Final = (
    "an inner function has made the enclosing one run again, and would do so again with other arguments or "
    "variables; this call has written nothing, but earlier inner calls stay committed"
)


class Scope:
    """The block or function that runs one attempt."""

    function: "FunctionCall[Any] | None" = None
    has_retries = False

    def __init__(self, attempt: "Attempt") -> None:
        self.attempt: Attempt | None = attempt
        """None after its end. The tasks that it has started keep the scope in their contexts."""
        self.caller = current_caller()
        self.enclosing = tuple(scope for scope in open_scopes.get() if scope.attempt is not None)
        self.side_writes: dict[RoutedKey, str] = {}
        """The line of the application for each."""
        self.inner_writes: set[tuple[RoutedKey, object]] = set()
        """The side writes of inner transactional functions, each with the code of its function."""
        open_scopes.set((*self.enclosing, self))

    def end(self) -> None:
        """The context is not reset, because a block may end in another one, as a dependency of FastAPI does."""
        self.attempt = self.function = None
        self.enclosing = ()

    def _rivals(self, inner: "Attempt") -> Iterator[tuple["Scope", "Attempt"]]:
        """Yield the open transactions of the same client around a function. A block may provoke a conflict."""
        for scope in self.enclosing if self.function else ():
            outer = scope.attempt
            if outer is not None and outer.is_open and outer.runtime is inner.runtime:
                yield scope, outer

    def check_lock(self, inner: "Attempt", key: "RoutedKey", *, exclusive: bool) -> None:
        """Raise InvalidRequest for a certain deadlock: the transaction that has the lock waits for this function."""
        for scope, outer in self._rivals(inner):
            if scope.caller is self.caller and outer.blocks_lock(key, exclusive=exclusive):
                _, name = key
                problem = f"an inner transaction uses {name!r}, but the enclosing transaction has locked it"
                raise inner.fail(InvalidRequest(f"{problem}; nothing was written: {_REMEDY}", key=name))

    async def before_commit(self, inner: "Attempt", deadline: float) -> None:
        """Record the writes in the enclosing scopes. Raises InvalidRequest for a deadlock or a repeat."""
        if self.function and inner.read_write_set.writes and self.function.has_committed_before():
            inner.read_write_set.discard_writes()

        keys = list(inner.read_write_set.writes)
        for route, key in keys:
            self.check_lock(inner, (route, key), exclusive=True)
            for scope in self.enclosing:
                scope.record_side_writes(route, (key,))

        for scope, outer in self._rivals(inner):
            # A transaction need not await its tasks. So a task that would fail it first gives it time to end.
            if scope.caller is not self.caller and scope.would_newly_fail(outer, keys):
                runtime = inner.runtime
                await runtime.direct_calls.move_to_loop()
                until = (runtime.clock() + deadline) / 2
                while scope.attempt is not None and runtime.clock() < until:  # noqa: ASYNC110 -- any thread may end it
                    await sleep(POLL_S)

            # It may be another call, for which the first result is wrong. A commit would cause the next attempt.
            writes = {(key, self.function and self.function.code) for key in keys}
            if scope.function and scope.function.would_conflict_again(writes):
                raise inner.fail(InvalidRequest(f"{_REPEAT}: {_REMEDY}"))
            if scope.function and any(map(outer.depends_on, keys)):
                scope.function.is_in_loop = True
            scope.inner_writes |= writes

    def would_newly_fail(self, attempt: "Attempt", keys: "list[RoutedKey]") -> bool:
        only_reads_snapshot = not self.function and attempt.reads_snapshot and not attempt.read_write_set.writes
        is_failing = any(attempt.depends_on(key) for key, _ in self.inner_writes)
        return not (only_reads_snapshot or is_failing) and any(map(attempt.depends_on, keys))

    def record_side_writes(self, route: "Route", keys: Iterable[bytes]) -> None:
        """Record writes that were made without `tx`. The commit of a transaction is no side write of its own."""
        if self.attempt is not None and not self.attempt.end_state and len(self.side_writes) < SIDE_WRITES_MAX:
            line = line_of(self.caller)
            self.side_writes.update({(route, key): line for key in keys})


@dataclass(slots=True, eq=False)
class _InnerCommit:
    """An inner call that has written."""

    space: object
    run: Run
    result: SavedResult[Any]
    writes: "set[tuple[RoutedKey, object]]"
    states_read: States
    states_written: States
    enclosing_runs: list[Run | None]


def _states_after(commits: list[_InnerCommit]) -> States:
    """Return the states that the keys of these commits have, unless something else has written them."""
    first_reads = {key: state for commit in reversed(commits) for key, state in commit.states_read.items()}
    last_writes = {key: state for commit in commits for key, state in commit.states_written.items()}
    return first_reads | last_writes


class FunctionCall(Generic[T]):
    """One call of a transactional function, with all its attempts.

    Once an inner commit has made it conflict, its later attempts must not repeat that. So the same inner calls are
    skipped, and return their first results. A second run could answer "sold out" because of the first one.

    But a function would lose updates with such a result if it writes one of their keys that has changed since. So
    then its inner functions run again. Only if they want to write once more, that commit is left out in favour of the
    first result.
    """

    result: T
    is_in_loop = False
    """Whether it cannot succeed unless the commits of its inner calls are left out. From then on that applies to all of
    them: otherwise the credit of a transfer would be repeated, but not its debit.
    """
    needs_present_results = False
    """Whether it may write a key of which the result of an inner call has an old value."""
    _has_inner_calls = False
    _attempt: "Attempt"
    _scope: Scope

    def __init__(
        self, view: "KeyspaceView[Any]", work: Callable[..., Any], arguments: tuple[Any, ...], strategy: str | None
    ) -> None:
        self._never_locks = strategy == "optimistic"
        self.code = getattr(work.func if isinstance(work, partial) else work, "__code__", None)
        self._space = view.runtime, view.keyspace, view.prefix
        self._enclosing = [scope.function for scope in open_scopes.get() if scope.function]
        self._run = Run(work, arguments) if self._enclosing else None
        self._first: _InnerCommit | None = None
        """The commit that takes the place of its own."""

        self._commits: list[_InnerCommit] = []
        self._unrepeated: list[_InnerCommit] = []
        """The commits of its earlier attempts that no call of the present one has repeated yet."""
        self._reused: list[_InnerCommit] = []
        """The others."""
        self._own_conflicts: set[tuple[RoutedKey, object]] = set()
        """The `inner_writes` on which its failed attempts depended."""

    def would_conflict_again(self, writes: "set[tuple[RoutedKey, object]]") -> bool:
        """A key that is read after the write conflicts only in a snapshot, so an attempt with locks can succeed."""
        keeps_snapshot = self._never_locks and self._attempt.as_of != 0
        return any(keeps_snapshot or self._attempt.depends_on(key) for key, _ in writes & self._own_conflicts)

    def is_skipped(self) -> bool:
        """Return whether an earlier commit of the same call takes the place of its run."""
        run = self._run
        if run is None:
            return False

        outers = [outer for outer in reversed(self._enclosing) if not outer.needs_present_results]
        commits = [(each, outer) for outer in outers for each in outer._unrepeated]  # noqa: SLF001
        if not commits:
            return False
        run.find_changes_of(commit.run for outer in outers for commit in outer._commits)  # noqa: SLF001

        # Of several runs that change the state, the last one has left it, but the first is the one to repeat.
        is_unchanged = any(commit.space == self._space and run.equals(commit.run) for commit, _ in commits)
        is_same = run.follows if is_unchanged else run.continues
        for commit, outer in commits:
            if commit.space == self._space and is_same(commit.run) and commit.result.is_available:
                self._reuse(commit, outer)
                return True
        return False

    def _reuse(self, commit: _InnerCommit, outer: "FunctionCall[Any]") -> None:
        # The commits of the calls inside it are repeated with it.
        reused = [each for each in outer._unrepeated if commit.run in (each.run, *each.enclosing_runs)]  # noqa: SLF001
        outer._unrepeated = [each for each in outer._unrepeated if each not in reused]  # noqa: SLF001
        outer._reused += reused  # noqa: SLF001
        outer.is_in_loop = True
        self._first = commit

    def check_skipped_calls(self) -> None:
        """Raise TransactionConflict if the attempt would overwrite a key that may have changed since a skipped call."""
        attempt = self._attempt
        skipped = [] if self.needs_present_results else [each for each in self._commits if each in self._reused]
        for key, state in _states_after(skipped).items():
            is_unchanged = state is not None and state == attempt.state_read(key)
            if key in attempt.read_write_set.writes and not is_unchanged:
                self.needs_present_results = True
                _, name = key
                raise attempt.fail(conflict_error(name))

    def has_committed_before(self, *, only_in_loop: bool = False) -> bool:
        """Return whether an earlier commit of the same call takes the place of this one."""
        outers = [outer for outer in reversed(self._enclosing) if outer._unrepeated]  # noqa: SLF001
        if self._first is not None or self._run is None or not outers:
            return self._first is not None

        self._run.end()
        for outer in outers:
            for commit in outer._unrepeated:  # noqa: SLF001
                was_cause = not only_in_loop and bool(commit.writes & outer._own_conflicts)  # noqa: SLF001
                is_same = (outer.is_in_loop or was_cause) and commit.space == self._space
                if is_same and self._run.repeats(commit.run) and commit.result.is_available:
                    self._reuse(commit, outer)
                    return True
        return False

    def on_attempt(self, *, has_retries: bool) -> None:
        """Adopt the scope that was just entered."""
        self._scope = scope = open_scopes.get()[-1]
        assert scope.attempt is not None, "it has not ended"
        self._attempt = scope.attempt
        scope.function = self
        scope.has_retries = has_retries

    def on_conflict(self) -> None:
        for key, line in self._scope.side_writes.copy().items():  # its tasks may still write
            if self._attempt.depends_on(key):
                warn_once(f"{line}: this write makes the transaction around it conflict, and run again: {_REMEDY}")

        inner_writes = self._scope.inner_writes.copy()
        if causes := {(key, code) for key, code in inner_writes if self._attempt.depends_on(key)}:
            self._own_conflicts |= causes

            # Skipping would fail `check_skipped_calls` if one of the two states is unknown. It is needless for a key
            # that was missing: a function that creates a key seldom writes it again.
            states = _states_after(self._commits)
            same_keys = [key for key, _ in inner_writes if key in self._attempt.read_write_set.writes]
            may_skip = all(states.get(key) is not None and self._attempt.state_read(key) for key in same_keys)
            self.needs_present_results |= not may_skip

        if not self._own_conflicts:
            self._commits.clear()
        self._unrepeated = list(self._commits)
        self._reused = []
        for commit in self._commits:
            commit.run.end_attempt()

    def conclude(self) -> T:
        """Return the result for the caller, and tell the enclosing functions of the commit."""
        if self._run is None:
            return self.result

        commit = self._first
        keys = self._attempt.read_write_set.writes if commit is None else ()
        if keys and self._attempt.end_state == "was committed":
            commit = self._describe_commit(self._run)

        for outer in self._enclosing:
            outer._has_inner_calls = True  # noqa: SLF001
            if commit is not None and (commit is not self._first or commit not in outer._commits):  # noqa: SLF001
                outer._commits.append(commit)  # noqa: SLF001
        return self.result if self._first is None else cast("T", self._first.result.get())

    def _describe_commit(self, run: Run) -> _InnerCommit:
        run.end()
        attempt = self._attempt
        used = attempt.read_write_set
        read = {key: attempt.state_read(key) for key in used.checks}

        # The result may also be stale because of a key that the checks do not name.
        knows_all_reads = attempt.is_serializable and not used.ranges and not self._has_inner_calls
        written = {key: attempt.state_written(key) if knows_all_reads else None for key in used.writes}

        writes = {(key, self.code) for key in used.writes}
        enclosing_runs = [outer._run for outer in self._enclosing]  # noqa: SLF001
        return _InnerCommit(self._space, run, SavedResult(self.result), writes, read, written, enclosing_runs)


@contextmanager
def as_plain_call() -> Iterator[None]:
    """Exempt the transactions with which the client implements a plain call, which is never refused or left out."""
    scopes = open_scopes.get()
    open_scopes.set(())
    try:
        yield
    finally:
        open_scopes.set(scopes)
