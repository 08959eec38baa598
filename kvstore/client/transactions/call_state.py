"""Describes a call and its result by value, so that a later attempt can tell whether it makes the same call.

An attempt may change an object and pass it again, so identity proves nothing. The description runs no code of the
application, unless a value is too large: `==` or `pickle` may load a lazy object from a database.
"""

import sys
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from copy import copy, deepcopy
from dataclasses import is_dataclass
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, Generic, TypeVar

T = TypeVar("T")
VALUES_MAX: Final = 10_000
"""How many values a description may have. A larger value is compared with `==`, which bounds the cost."""
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_CONTAINERS: Final = frozenset({list, deque, dict, defaultdict, Counter})
_LIBRARIES: Final = sys.stdlib_module_names | {"kvstore"}


class _TooLarge(Exception):
    """A value has more than VALUES_MAX parts."""


class _Description:
    """The contents of a value at one time."""

    def __init__(self, value: object, *, is_variable: bool = False, logs: Set[int] = frozenset()) -> None:
        self.value = value
        self.objects = _objects_of(value)
        self._logs = logs
        """The ids of the containers whose contents do not count."""
        self.lengths: dict[int, tuple[object, int]] = {}
        """Each list and dict with its length, by its id. The reference keeps another object from getting that id."""
        self.shared: dict[int, Any] = {}
        """The objects of libraries, such as clients, loggers and locks, by their ids. Their contents do not count."""
        self.has_finalizer = False
        """Whether an object has `__del__`. The end of a copy would then release what the original still uses."""
        self._depths: dict[int, int] = {}
        """For the ids of the objects around the present one."""
        self._left = VALUES_MAX
        try:
            self.contents = self._describe(value)
            self.is_complete = True
        except Exception:  # it is too large or too deep, or another thread is changing it
            # The next attempt may fill a container with other items. A variable is more likely a huge table.
            is_copied = type(value) in (list, dict, set) and not is_variable
            self.contents = [copy(value) if is_copied else value]
            self.is_complete = False

    def equals(self, other: "_Description") -> bool:
        with suppress(TypeError, ValueError, RuntimeError):  # the comparison of two arrays has no truth value
            return self.contents == other.contents
        return False

    def _describe(self, value: Any) -> object:
        kind = type(value)
        if kind in _SCALARS:
            return kind, value
        if id(value) in self._depths:  # it contains itself
            return self._depths[id(value)]
        if id(value) in self._logs:
            return id(value)
        if kind in _CONTAINERS:
            self.lengths[id(value)] = value, len(value)

        parts = _parts_of(value)
        if parts is None:
            self.shared[id(value)] = value
            return value

        self.has_finalizer |= hasattr(kind, "__del__")
        self._left -= len(parts) + 1
        if self._left < 0:
            raise _TooLarge
        self._depths[id(value)] = len(self._depths)
        contents = self._describe_each(parts)
        del self._depths[id(value)]
        return kind, contents

    def _describe_each(self, parts: Any) -> object:
        """As for `==`, the order in a plain dict or set does not count."""
        if type(parts) in (dict, defaultdict, Counter):
            return {key: self._describe((key, part)) for key, part in parts.items()}
        if type(parts) in (set, frozenset):
            return {part: self._describe(part) for part in parts}
        return [self._describe(part) for part in (parts.items() if isinstance(parts, dict) else parts)]


def _parts_of(value: Any) -> Any:
    """Return a collection of what a value contains; None if it is compared as a whole."""
    kind = type(value)  # `isinstance` would ask a lazy object for its class
    if issubclass(kind, dict | list | tuple | set | frozenset | deque):
        # A subclass may have attributes beside its items.
        attributes = vars(value) if kind.__dictoffset__ else None
        if not attributes or attributes is value:
            return value
        return attributes, *(value.items() if isinstance(value, dict) else value)
    if kind is FunctionType:
        return value.__code__, value.__defaults__, value.__kwdefaults__, _closure_of(value)
    if kind is MethodType:
        return value.__func__, value.__self__
    if kind is partial:
        return value.func, value.args, value.keywords
    if kind is SimpleNamespace:
        return vars(value)

    with suppress(TypeError, ValueError), memoryview(value) as buffer:  # a bytearray or an array
        return (hash(buffer.tobytes()),)
    is_of_library = kind.__module__.partition(".")[0] in _LIBRARIES and not is_dataclass(kind)
    if is_of_library or issubclass(kind, type | ModuleType):
        return None
    with suppress(TypeError):  # an extension may keep its contents to itself
        attributes = copy(object.__getstate__(value))  # so that a new attribute does not make them a log
        scalar = [base.__getnewargs__(value) for base in (str, int, float) if issubclass(kind, base)]
        return attributes and (attributes, *scalar)
    return None


def _closure_of(function: FunctionType) -> dict[str, Any]:
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # it has no value yet
            variables[name] = cell.cell_contents
    return variables


def _objects_of(value: object) -> list[object]:
    """Return the value itself, or the code and variables of a function, which each attempt may define anew."""
    objects: list[object] = []
    visited: set[FunctionType] = set()  # a recursive function is a variable of its own closure
    pending = [value]
    while pending:
        each = pending.pop()
        if type(each) is not FunctionType:
            objects.append(each)
        elif each not in visited:
            visited.add(each)
            pending += each.__code__, *_closure_of(each).values(), *(each.__defaults__ or ())
    return objects


def _names_in(code: CodeType) -> set[str]:
    return set(code.co_names).union(*(_names_in(each) for each in code.co_consts if isinstance(each, CodeType)))


class CallState:
    """A function, its arguments, and the variables around it that it uses, at one time."""

    def __init__(self, work: Any, arguments: tuple[Any, ...], logs: Set[int] = frozenset()) -> None:
        keywords: dict[str, Any] = {}
        while isinstance(work, partial | MethodType):
            if isinstance(work, partial):
                work, arguments, keywords = work.func, (*work.args, *arguments), work.keywords | keywords
            else:
                work, arguments = work.__func__, (work.__self__, *arguments)

        variables: dict[str, Any] = {}
        self.global_scalars: set[object] = set()
        if isinstance(work, FunctionType):  # each attempt may define it anew
            closure = _closure_of(work)
            used = (_names_in(work.__code__) & work.__globals__.keys()) - closure.keys()
            variables = {name: work.__globals__[name] for name in used} | closure
            self.global_scalars = {name for name in used if type(variables[name]) in _SCALARS}
            work = work.__code__, work.__defaults__, work.__kwdefaults__

        given = [*enumerate((work, *arguments)), *((f"{name}=", value) for name, value in keywords.items())]
        self.values: dict[object, _Description] = {name: _Description(value) for name, value in given}
        self.values |= {name: _Description(value, is_variable=True, logs=logs) for name, value in variables.items()}
        self.variables = set(variables)
        self.lengths = {key: length for name in variables for key, (_, length) in self.values[name].lengths.items()}

    def differences(self, other: "CallState") -> set[object]:
        """Return the names of the arguments and variables whose contents differ."""
        shared = self.values.keys() & other.values.keys()
        equal = {name for name in shared if self.values[name].equals(other.values[name])}
        return (self.values.keys() | other.values.keys()) - equal

    def has_same_object(self, other: "CallState", name: object) -> bool:
        if name not in self.values or name not in other.values:
            return False
        one, another = self.values[name], other.values[name]
        if one.value is another.value:
            return True
        if type(one.value) is not FunctionType or len(one.objects) != len(another.objects):
            return False

        # An attempt that defines a callback may also build some of its variables anew.
        pairs = zip(one.objects, another.objects, strict=True)
        return all(own is its or _Description(own).equals(_Description(its)) for own, its in pairs)


class Run:
    """The state of a call before and after its function has run, and when the attempt around it has ended."""

    def __init__(self, work: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        self._call = work, arguments
        self.before = self.after = self.left_behind = CallState(work, arguments)
        self.logs: set[int] = set()
        """The ids of the lists and dicts in its variables that it has extended. They are results, and no inputs."""
        self._changes: set[object] = set()
        """The names of the arguments and variables that it has changed."""
        self._changed_by_earlier: set[object] = set()
        """The names of those that are as an earlier run has changed them."""
        self._assigned_by_earlier: set[object] = set()
        """Of these, the variables to which that run has assigned another object."""
        self._reset: set[object] = set()
        """The names of those that are as an earlier run has found them, although it has changed them."""

    def end(self) -> None:
        self.after = CallState(*self._call)
        self.logs = {key for key, length in self.before.lengths.items() if self.after.lengths.get(key, 0) > length}

    def end_attempt(self) -> None:
        self.left_behind = CallState(*self._call, self.logs)
        self._changes = self.before.differences(self.after)

    def find_changes_of(self, earlier_runs: Iterable["Run"]) -> None:
        """Note which parts of its initial state the inner calls of earlier attempts have left."""
        for run in earlier_runs:
            if changes := run._changes:  # noqa: SLF001
                kept = changes - self.before.differences(run.after)
                self._changed_by_earlier |= kept
                self._assigned_by_earlier |= {name for name in kept if not run.before.has_same_object(run.after, name)}
                self._reset |= changes - self.before.differences(run.before)

    def equals(self, first: "Run") -> bool:
        """Return whether this is the same call, and nothing has changed its state."""
        return not (self.before.differences(first.after) or self.before.differences(first.before))

    def follows(self, first: "Run") -> bool:
        """Return whether this is the same call, with only the changes that inner calls have left."""
        return self._changes_since(first) <= self._changed_by_earlier and self.continues(first)

    def continues(self, first: "Run") -> bool:
        """Return whether this is the same call, with the changes that the first run or its attempt has left."""
        changed = self._changes_since(first)
        if not all(self.before.has_same_object(first.after, name) for name in changed - self._assigned_by_earlier):
            return False

        # A log that was emptied for this attempt would lack the results.
        logs = {key for key in first.logs if self.before.lengths.get(key, 0) >= first.after.lengths[key]}
        inputs = CallState(*self._call, logs) if logs else self.before
        return changed.isdisjoint(inputs.differences(first.left_behind))

    def _changes_since(self, first: "Run") -> set[object]:
        # A global number or string may only count calls. But one that was reset would lack what a run has assigned.
        no_inputs = self.before.global_scalars - self._reset
        return self.before.differences(first.after) - no_inputs

    def repeats(self, first: "Run") -> bool:
        """Return whether this is provably the same call, and its run has left everything as the first one did."""
        # What grows with each run, such as a list of log lines, is neither an input nor a result of the function.
        changed_by_both = self.before.differences(self.after) & first.before.differences(first.after)
        other_starts = self.before.differences(first.before)
        other_ends = self.after.differences(first.after)
        growing = changed_by_both & other_starts & other_ends & self.before.variables

        other_inputs = other_starts & self.before.differences(first.after)
        return (other_inputs | other_ends) <= growing


class SavedResult(Generic[T]):
    """A result as its function has returned it. The caller may change the object afterwards."""

    def __init__(self, result: T) -> None:
        self._result = result
        self._description = _Description(result)
        may_copy = self._description.is_complete and not self._description.has_finalizer
        try:
            self._copies = [self._copy(result)] if may_copy else []
        except Exception:  # any class can refuse a copy, in its own way
            self._copies = []

    @property
    def is_available(self) -> bool:
        return bool(self._copies) or self._is_unchanged()

    def get(self) -> T:
        return self._result if self._is_unchanged() else self._copy(self._copies[0])

    def _is_unchanged(self) -> bool:
        return self._description.equals(_Description(self._result))

    def _copy(self, result: T) -> T:
        return deepcopy(result, dict(self._description.shared))
