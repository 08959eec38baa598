"""Rules of the parameter server. The tests that detect those of its client need numpy."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.data_model import edits
from kvstore.layers.parameters import parameters
from kvstore.layers.parameters.layout import ADDED, COMMITTED
from kvstore.layers.parameters.parameters import StoredParameters


def _without_clock(add_vector: Callable[..., Any]) -> Callable[..., Any]:
    return lambda value, edit: add_vector(value, replace(edit, push=0) if edit.numbers else edit)


def _without_wait_for(skipped: bytes) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return lambda wait: lambda self, key, count, timeout: wait(self, key, 0 if key == skipped else count, timeout)


def _without_edits(data: bytes, decode: Callable[[bytes], Any] = parameters._PUSHES.decode) -> Any:
    return decode(data)[0], {}


RULES = (
    Rule(
        "pushes-are-added-once",
        "A vector ignores a numbered push that it includes.",
        wrap_with(edits, "_add_vector", _without_clock),
    ),
    Rule(
        "restarts-complete-the-push",
        "A worker that starts again sends the edits of its last committed push again.",
        replace_with(parameters, "_PUSHES", SimpleNamespace(decode=_without_edits)),
    ),
    Rule(
        "delays-are-bounded",
        "A worker waits while the slowest one is more than the delay behind.",
        wrap_with(StoredParameters, "wait_for", _without_wait_for(ADDED)),
    ),
    Rule(
        "sequential-pushes-wait",
        "With delay 0, no push is added before all workers have committed theirs.",
        wrap_with(StoredParameters, "wait_for", _without_wait_for(COMMITTED)),
    ),
)
