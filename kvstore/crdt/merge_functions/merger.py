"""Merger: applies a merge function to the siblings of a key. If the function fails, the siblings stay as they are.

Only readers get the merged value. A stored one could bring back a value that another replica deletes at the same time,
because no function can take a part out again. Releases up to 1.0 stored such values, called *folds*, in place of old
siblings. A context that covers only some parts of a fold is refused (`replication/write_rules.py`).

`MergeFunctionRegistry` has the functions of a node, and the reasons why others were refused.

A function has a budget, counted in executed lines and function calls. A time limit would stop a function on one node
and let it finish on another; the number of steps is the same on all nodes with the same version of Python. Lines differ
less between versions than bytecode instructions do. Lines of the standard library are free, since its code changes.

The budget cannot stop a call into C that does not return (`sum(itertools.count())`, a deadlock), the same in the
standard library, nor a function that catches `BaseException` and continues.
"""

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from types import FrameType
from typing import Any, Final

import msgspec

from kvstore.clocks.causality import (
    Dot,
    Sibling,
    Span,
    context_for_reader,
)
from kvstore.clocks.encoding import decode, encode_merged, have_single_sibling
from kvstore.core.errors import KvError, MergeFunctionMissing, UnknownMergeFunction
from kvstore.core.format_levels import FOLD_PARTS
from kvstore.core.ids import Millis
from kvstore.crdt.merge_functions.functions import BUILT_IN, Merge, MergeFunction

STEPS_MAX: Final = 100_000
"""Budget for all siblings of a key together: about 50 ms, during which the node does nothing else."""
STEPS_MIN: Final = 2_000
"""The smallest budget for a key: enough for values of a hundred fields."""
_FAILED_STEPS_MAX: Final = 10 * STEPS_MAX
"""After this many steps in failed merges, a function gets only `STEPS_MIN` …"""
_STEPS_RECOVERED_PER_MS: Final = 30
"""… until the count has decreased again, by this many steps per millisecond."""


class Merger:
    """Applies one function, for all partitions of a node whose keyspaces use it."""

    def __init__(self, function: MergeFunction) -> None:
        self.function = function
        self.names_parts = False
        """Whether the cluster's format level lets a fold name its parts."""
        self.merges = 0
        """Number of keys whose siblings became one value."""
        self.failures = 0
        """Number of keys whose siblings stayed, because the function failed."""
        self.last_failure = ""
        self.failed_steps = 0
        self._failed_steps_at = Millis(0)

    def merge_for_reader(self, record: bytes, wall: Millis) -> bytes:
        """Return encoded versions as readers see them: one merged value with the context of all. Raises Corruption."""
        if have_single_sibling((record,)):
            return record  # the usual case
        known = decode(record)
        if len(known.values) <= 1:
            return record
        one = self._merge_siblings(known.writes, wall)
        if one is None:
            return record

        expiries = [each.expires for each in known.writes if each.expires and each.value is not None]
        first_expiry = min(expiries, default=0)
        shown = context_for_reader(known)
        return encode_merged(known.context, one, first_expiry, one.expires, None if shown == known.context else shown)

    def build_fold(self, parts: Sequence[Sibling], dot: Dot, wall: Millis) -> Sibling | None:
        """Return a sibling with this dot and the merged value of the parts; None if the merge fails.

        It serves only to correct a fold that a node of 1.0 has made (`multileader/corrections.py`).
        """
        one = self._merge_siblings(parts, wall)
        if one is None:
            return None

        spans: dict[int, Span] = {}
        for span in (span for each in parts if each.value is not None for span in each.spans):
            known = spans.get(span.actor, span)
            spans[span.actor] = Span(span.actor, min(known.first, span.first), max(known.last, span.last))
        named = tuple(sorted(spans.values())) if self.names_parts else ()
        return Sibling(*dot, one.timestamp, one.value, expires=one.expires, parts=named)

    def adds_to(self, known: Sibling, other: Sibling, wall: Millis) -> bool:
        """Return whether a merge with the other value changes the known one; False if the merge fails."""
        both = self._merge_siblings([known, other], wall)
        return both is not None and both.value != known.value

    def _merge_siblings(self, siblings: Sequence[Sibling], wall: Millis) -> Sibling | None:
        """Return the newest sibling with the merged value of all; tombstones are ignored. None if the merge fails.

        It expires when the last of them does.
        """
        present = [each for each in siblings if each.value is not None]
        newest = max(present or siblings, key=lambda each: (each.timestamp, each.dot))
        if not present:
            return newest
        value = self._merge_values((each.value for each in present if each.value is not None), wall)
        if value is None:
            return None
        expires = 0 if any(not each.expires for each in present) else max(each.expires for each in present)
        return msgspec.structs.replace(newest, value=value, expires=expires, parts=())

    def _merge_values(self, values: Iterable[bytes], wall: Millis) -> bytes | None:
        recovered = max(0, wall - self._failed_steps_at) * _STEPS_RECOVERED_PER_MS
        self.failed_steps = max(0, self.failed_steps - recovered)
        self._failed_steps_at = wall
        budget = max(STEPS_MIN, min(STEPS_MAX, _FAILED_STEPS_MAX - self.failed_steps))
        steps = InstructionBudget(budget)
        try:
            value = merged_all(self.function, steps, values)
        except Failed as error:
            self.failed_steps += budget - max(0, steps.remaining)
            self.failures += 1
            self.last_failure = str(error)
            return None
        self.merges += 1
        return value


# ── functions of a node ───────────────────────────────────────────────────────────────────────────────────────────────

_HOW_TO_REGISTER: Final = (
    "register it on every node, as an entry point of the group kvstore.merge_functions or in merge.functions of the "
    "node's configuration, and start the node again"
)


class MergeFunctionRegistry:
    """The functions of one node, by NAME@VERSION, each with its Merger.

    A refused function stays refused until the node restarts.
    """

    def __init__(self, functions: Iterable[MergeFunction] = BUILT_IN, refused: Mapping[str, str] | None = None) -> None:
        self._known = {str(function): Merger(function) for function in functions}
        self.refused = dict(refused or {})
        """Why a function was refused, by NAME@VERSION or by its configured origin."""

    def __iter__(self) -> Iterator[Merger]:
        return iter(self._known.values())

    def get(self, identity: str) -> Merger | None:
        return self._known.get(identity)

    def follow_level(self, level: int) -> None:
        """Handle the cluster's format level, at the start and whenever it may have risen."""
        for merger in self:
            merger.names_parts = FOLD_PARTS.is_at(level)

    def check(self, identity: str, node: str) -> None:
        """Check that a keyspace with this function can be created.

        Raises UnknownMergeFunction if the node lacks the function.
        """
        if identity not in self._known:
            raise UnknownMergeFunction(f"no keyspace was created: {self._missing_reason(identity, node)}", node=node)

    def missing(self, identity: str, node: str) -> KvError:
        """Return the error for requests to a keyspace whose function the node lacks."""
        return MergeFunctionMissing(
            f"{node} does not serve this keyspace: {self._missing_reason(identity, node)}", node=node
        )

    def _missing_reason(self, identity: str, node: str) -> str:
        why = self.refused.get(identity)
        if why is not None:
            return f"{node} has refused the merge function {identity}: {why}"
        return f"{node} has no merge function {identity}, only {', '.join(sorted(self._known))}; {_HOW_TO_REGISTER}"


# ── merging values within a budget ────────────────────────────────────────────────────────────────────────────────────


class Failed(Exception):
    """The function has no result for two values; the message is the reason."""


class MergeTimedOut(Failed):
    """The function exceeded its instruction budget."""


class MergeResultTooLarge(Failed):
    """The result is longer than any merge of the two values could be."""


class OutOfSteps(BaseException):
    """The budget is used up. Not an Exception, so that functions which catch those do not continue."""


class InstructionBudget:
    """Counts the remaining lines and function calls, with `sys.settrace`. One budget may serve several merges."""

    __slots__ = ("_is_importing", "remaining")

    def __init__(self, left: int) -> None:
        self.remaining = left
        self._is_importing = False

    def call(self, merge: Merge, one: Any, other: Any) -> Any:
        """Call the function. Raises OutOfSteps, even if the function caught it, and what the function raises."""
        before = sys.gettrace()
        sys.settrace(self._enter)
        try:
            result = merge(one, other)
        finally:
            sys.settrace(before)
        if self.remaining < 0:
            raise OutOfSteps
        return result

    def _enter(self, frame: FrameType, event: str, argument: Any) -> Any:
        if self._is_importing or str(frame.f_globals.get("__name__")).partition(".")[0] in sys.stdlib_module_names:
            return None

        # A lazy import runs in the first call of a process only, which must have the same result as all others.
        caller = frame.f_back
        if frame.f_code.co_name == "<module>" and caller and caller.f_code.co_filename.startswith("<frozen importlib"):
            self._is_importing = True
            return self._await_import
        return self._spend()

    def _await_import(self, frame: FrameType, event: str, argument: Any) -> Any:
        self._is_importing = event != "return"
        return self._await_import

    def _count(self, frame: FrameType, event: str, argument: Any) -> Any:
        return self._spend() if event == "line" else self._count

    def _spend(self) -> Any:
        self.remaining -= 1
        if self.remaining < 0:
            raise OutOfSteps
        return self._count


def merged(function: MergeFunction, steps: InstructionBudget, one: bytes, other: bytes) -> bytes:
    """Merge two values. Raises Failed."""
    form = function.form
    try:
        result = form.encode(steps.call(function.merge, form.decode(one), form.decode(other)))
    except OutOfSteps:
        raise MergeTimedOut("it does not terminate") from None
    except (Exception, SystemExit, GeneratorExit) as error:  # user code: the node continues whatever it raises
        raise Failed(f"it raises {type(error).__name__}: {error}"[:200]) from error
    if len(result) > bytes_max(one, other):
        raise MergeResultTooLarge(f"it returns {len(result)} bytes for values of {len(one)} and {len(other)}")
    return result


def merged_all(function: MergeFunction, steps: InstructionBudget, values: Iterable[bytes]) -> bytes:
    """Merge several values. Raises Failed.

    The two shortest always come next, so that long ones are merged only a few times, even among a thousand. The order
    depends only on the values, so that all nodes use the same one, whatever the dots are.
    """
    waiting = sorted((len(value), value) for value in values)
    while len(waiting) > 1:
        (_, one), (_, other) = heappop(waiting), heappop(waiting)
        both = merged(function, steps, one, other)
        heappush(waiting, (len(both), both))
    return waiting[0][1]


def bytes_max(one: bytes, other: bytes) -> int:
    """Return the size limit for the result of two values, with room for spaces, escapes and longer numbers."""
    return 4 * (len(one) + len(other)) + 64
