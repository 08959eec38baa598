"""Tests whether a merge function obeys the laws, and finds the smallest values that show a violation.

The laws (`_LAWS`) make the merged value independent of the node and of the order of merges. Begin at `check_laws`.

A function may refuse values (raise an exception), as long as it does so in either order: they stay siblings. It must
accept its own samples.

The test values are the function's samples and values derived from them. Derived values keep the shape of the samples
(the fields of objects, the type of each), so that a function for shopping carts is tested on shopping carts. Two
samples are crossed field by field, and their contents are varied a little. Values that show a violation are shrunk.
"""

import re
from collections.abc import Callable, Iterator
from itertools import combinations_with_replacement
from random import Random
from typing import Any, Final, NamedTuple
from zlib import crc32

from kvstore.crdt.merge_functions.budget import (
    STEPS_MAX,
    Failed,
    InstructionBudget,
    MergeResultTooLarge,
    MergeTimedOut,
    merged,
)
from kvstore.crdt.merge_functions.functions import Form, MergeFunction

_DERIVED_VALUES: Final = 20
"""Number of values derived from the samples."""
_TRIPLES: Final = 200
_STEPS_PER_FUNCTION: Final = 3_000_000
"""Budget for testing one function, and again for shrinking a counter-example: one or two seconds. Slower functions are
tested on fewer values.
"""
_TEXT_LENGTH_MAX: Final = 200

Result = bytes | Failed
_Results = dict[str, Result]
"""Results that violate a law, by the expression that gave them."""


class LawViolation(NamedTuple):
    """Values that show that a function violates a law."""

    law: str
    """In words, such as: it is not commutative."""
    shown: dict[str, str]
    """The values a, b and c, and the results of the function."""

    def __str__(self) -> str:
        shown = ", ".join(f"{name} = {text}" for name, text in self.shown.items())
        return f"{self.law}: {shown}" if shown else self.law


class LawCheck(NamedTuple):
    """The result of testing a function."""

    broken: LawViolation | None
    merges: int
    refused: int
    """How many of the merges the function refused."""
    prints: list[int]
    """Checksums of merge(a, b) for each of `triples_for`. They must be the same in another process."""


def check_laws(function: MergeFunction) -> LawCheck:
    """Test a function on its samples and on similar values; a counter-example is shrunk as far as possible."""
    trial = _TestedFunction(function)
    prints: list[int] = []
    for broken in _find_violations(trial, prints):
        return LawCheck(broken, trial.merges, trial.refused, prints)
    if trial.refused == trial.merges:
        broken = LawViolation("it refuses all tested values", {"help": "add samples that it accepts"})
        return LawCheck(broken, trial.merges, trial.refused, prints)
    return LawCheck(None, trial.merges, trial.refused, prints)


def triples_for(function: MergeFunction) -> list[tuple[Any, Any, Any]]:
    """Return the values that a function is tested on: always the same, whatever the function does."""
    rng = Random(0)
    values = _derive_values(function, rng, _DERIVED_VALUES)
    return [(rng.choice(values), rng.choice(values), rng.choice(values)) for _ in range(_TRIPLES)]


def format_result(form: Form, result: Result) -> str:
    """Format a result for messages."""
    if isinstance(result, Failed):
        return f"no result: {result}"
    text = result.decode() if form is Form.JSON else repr(form.decode(result))
    return text if len(text) <= _TEXT_LENGTH_MAX else f"{text[: _TEXT_LENGTH_MAX - 1]}…"


class _TestedFunction:
    """The function under test, with counters."""

    def __init__(self, function: MergeFunction) -> None:
        self.function = function
        self.merges = self.refused = self.steps = 0

    def merge(self, one: bytes, other: bytes) -> Result:
        steps = InstructionBudget(STEPS_MAX)
        self.merges += 1
        try:
            return merged(self.function, steps, one, other)
        except Failed as error:
            self.refused += 1
            return error
        finally:
            self.steps += STEPS_MAX - max(0, steps.remaining)


_Law = Callable[[_TestedFunction, bytes, bytes, bytes], _Results | None]


def _find_violations(trial: _TestedFunction, prints: list[int]) -> Iterator[LawViolation]:
    """Yield every violation found, and append the checksums of `LawCheck.prints` to `prints`."""
    for one, other in combinations_with_replacement(trial.function.samples, 2):
        yield from _check_law(trial, _LAWS[0], (one, other, other))
        refused = _accepts(trial, *_encode_all(trial.function, (one, other, other)))
        if refused is not None:  # not shrunk: a smaller value might be refused for another reason
            yield _make_counterexample(trial.function, "it refuses its own samples", "ab", (one, other), refused)

    for values in triples_for(trial.function):
        if trial.steps > _STEPS_PER_FUNCTION:
            return
        result = trial.merge(*_encode_all(trial.function, values[:2]))
        prints.append(0 if isinstance(result, Failed) else crc32(result))
        for law in _LAWS:
            yield from _check_law(trial, law, values)


def _check_law(trial: _TestedFunction, law: tuple[str, str, _Law], values: tuple[Any, ...]) -> Iterator[LawViolation]:
    message, names, check = law
    results = check(trial, *_encode_all(trial.function, values))
    if results is not None:
        yield _make_counterexample(trial.function, message, names, *_shrink(trial, check, values, results))


def _make_counterexample(
    function: MergeFunction, message: str, names: str, values: tuple[Any, ...], results: _Results
) -> LawViolation:
    shown = dict(zip(names, _encode_all(function, values), strict=False)) | results
    return LawViolation(message, {name: format_result(function.form, result) for name, result in shown.items()})


def _encode_all(function: MergeFunction, values: tuple[Any, ...]) -> list[bytes]:
    return [function.form.encode(value) for value in values]


def _shrink(
    trial: _TestedFunction, check: _Law, values: tuple[Any, ...], results: _Results
) -> tuple[tuple[Any, ...], _Results]:
    """Shrink the values while they violate the same law and the budget lasts. Return them with the results."""
    steps_max = trial.steps + _STEPS_PER_FUNCTION
    is_done = False
    while not is_done:
        is_done = True
        for at, value in enumerate(values):
            for less in smaller(value):
                if trial.steps > steps_max:
                    return values, results
                fewer = (*values[:at], less, *values[at + 1 :])
                broken = check(trial, *_encode_all(trial.function, fewer))
                if broken is not None:
                    values = fewer
                    results = broken
                    is_done = False
                    break
    return values, results


# ── laws: each function returns None, or the results that violate the law ─────────────────────────────────────────────


def _accepts(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    ab = tried.merge(a, b)
    return {"merge(a, b)": ab} if isinstance(ab, Failed) else None


def _terminates(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    ab = tried.merge(a, b)
    return {"merge(a, b)": ab} if isinstance(ab, MergeTimedOut) else None


def _is_bounded(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    ab = tried.merge(a, b)
    return {"merge(a, b)": ab} if isinstance(ab, MergeResultTooLarge) else None


def _is_deterministic(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    return _difference({"merge(a, b)": tried.merge(a, b), "and again": tried.merge(a, b)})


def _is_commutative(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    return _difference({"merge(a, b)": tried.merge(a, b), "merge(b, a)": tried.merge(b, a)})


def _is_idempotent(tried: _TestedFunction, a: bytes, b: bytes, _c: bytes) -> _Results | None:
    """Merging a value with itself changes nothing, nor does merging a result with one of its inputs again."""
    aa = tried.merge(a, a)
    ab = tried.merge(a, b)
    if not isinstance(aa, Failed) and aa != a:
        return {"merge(a, a)": aa}
    return None if isinstance(ab, Failed) else _difference({"merge(a, b)": ab, "merge(that, b)": tried.merge(ab, b)})


def _is_associative(tried: _TestedFunction, a: bytes, b: bytes, c: bytes) -> _Results | None:
    ab = tried.merge(a, b)
    bc = tried.merge(b, c)
    if isinstance(ab, Failed) or isinstance(bc, Failed):
        return None
    return _difference({"merge(merge(a, b), c)": tried.merge(ab, c), "merge(a, merge(b, c))": tried.merge(a, bc)})


def _difference(results: _Results) -> _Results | None:
    """Return None if both results are equal, or both are refusals."""
    one, other = results.values()
    return None if one == other or (isinstance(one, Failed) and isinstance(other, Failed)) else results


_LAWS: Final[tuple[tuple[str, str, _Law], ...]] = (
    ("it does not terminate", "ab", _terminates),
    ("its results grow without bound", "ab", _is_bounded),
    ("it is not deterministic", "ab", _is_deterministic),
    ("it is not commutative", "ab", _is_commutative),
    ("it is not idempotent", "ab", _is_idempotent),
    ("it is not associative", "abc", _is_associative),
)
"""The message for a violation, the names of the values involved, and the test."""

# ── test values ───────────────────────────────────────────────────────────────────────────────────────────────────────

_DEFAULT_SAMPLES: Final[dict[Form, tuple[Any, ...]]] = {
    Form.BYTES: (b"", b"a", b"milk", b"milk\ntea", b"\x00\xff"),
    Form.TEXT: ("", "a", "milk", "milk\ntea", "tea\nbread\né"),
    Form.JSON: ({}, {"a": 1, "b": [1, 2]}, {"a": 2, "c": {"d": "x"}}, {"b": [2, 3]}, ["x", "y"], "text", 7, 1.5, None),
}
"""For functions without samples."""
_ELEMENTS_MAX: Final = 4


def _derive_values(function: MergeFunction, rng: Random, count: int) -> list[Any]:
    """Return the samples, and `count` more values like them."""
    samples = function.samples or _DEFAULT_SAMPLES[function.form]
    return [*samples, *(_cross(rng, rng.choice(samples), rng.choice(samples)) for _ in range(count))]


def _cross(rng: Random, one: Any, other: Any) -> Any:
    """Return a value with parts of both."""
    match one, other:
        case dict(), dict():
            keys = [key for key in {**one, **other} if rng.random() < (0.9 if key in one and key in other else 0.5)]
            return {key: _cross(rng, one.get(key, other.get(key)), other.get(key, one.get(key))) for key in keys}
        case list(), list():
            return [_vary(rng, element) for element in _sample_some(rng, [*one, *other])]

        # Texts are crossed by their parts. The first character that is not part of a word separates these.
        case str(), str():
            breaks = re.search(r"\W", one + other)
            if breaks is None or rng.random() < 0.3:
                return _vary(rng, rng.choice((one, other)))
            return breaks[0].join(_sample_some(rng, [*one.split(breaks[0]), *other.split(breaks[0])]))
        case bytes(), bytes():
            return _cross(rng, one.decode("latin-1"), other.decode("latin-1")).encode("latin-1")
    return _vary(rng, rng.choice((one, other)))


def _sample_some(rng: Random, elements: list[Any]) -> list[Any]:
    return rng.sample(elements, rng.randint(0, min(len(elements), _ELEMENTS_MAX)))


def _vary(rng: Random, value: Any) -> Any:
    """Return the value itself or a similar one. Equal values are frequent, because they often reveal errors."""
    if rng.random() < 0.4:
        return value
    match value:
        case bool():
            return not value
        case int():
            return rng.choice((0, -value, value - 1, value + 1, 10 * value))
        case float():
            return rng.choice((0.0, -value, value / 2, value + 1))
        case str():
            return rng.choice(("", value[1:], value[:-1], value + value[-1:], value[::-1]))
        case bytes():
            return _vary(rng, value.decode("latin-1")).encode("latin-1")
        case dict() | list():
            return _cross(rng, value, value)
    return value


def smaller(value: Any) -> Iterator[Any]:
    """Yield smaller values, the smallest first.

    >>> list(smaller({"milk": 2}))
    [{}, {'milk': 0}, {'milk': 1}]
    """
    match value:
        case bool():
            if value:
                yield False
        case int():
            yield from dict.fromkeys(each for each in (0, value // 2, value - 1) if 0 <= each < value)
            if value < 0:
                yield -value
        case float():
            if value != int(value):
                yield int(value)
        case str() | bytes():
            if value:
                yield from (value[:0], value[: len(value) // 2], value[1:], value[:-1])

        # A container first loses one of its items, and then has one of them made smaller.
        case dict():
            for left in value:
                yield {key: each for key, each in value.items() if key != left}
            for changed, each in value.items():
                yield from ({**value, changed: less} for less in smaller(each))
        case list():
            for left in range(len(value)):
                yield value[:left] + value[left + 1 :]
            for changed, each in enumerate(value):
                yield from ([*value[:changed], less, *value[changed + 1 :]] for less in smaller(each))
