"""Finds merge functions on this machine, tries each in separate processes, and admits those that pass.

A merge function combines the siblings of a key into one value. A starting node calls `admit`. Functions are named by
entry points of installed packages, or by the node's configuration:

    [project.entry-points."kvstore.merge_functions"]        [merge]
    cart = "shop.merging:cart"                              functions = ["shop.merging:cart"]

A function that hangs in C, exits or never returns only affects the process that tries it. There are two such processes,
with different hash seeds. They detect a function whose result depends on the order of a set: it passes every other
check, but returns different results for the same values on each node.

    python -m kvstore.server.merge_functions MODULE:NAME    tries one function and prints the result as JSON
"""

import logging
import os
import subprocess
import sys
from collections.abc import Iterable
from importlib import import_module
from importlib.metadata import entry_points
from typing import Final, NamedTuple

import msgspec

from kvstore.core.errors import ConfigError
from kvstore.crdt.merge_functions.functions import BUILT_IN, MergeFunction
from kvstore.crdt.merge_functions.laws import LawCheck, LawViolation, check_laws, format_result, triples_for
from kvstore.crdt.merge_functions.merger import MergeFunctionRegistry

GROUP: Final = "kvstore.merge_functions"
BUILT_IN_ORIGIN: Final = "built in"
"""Origin of the built-in functions. Nodes do not try them; the project's tests do."""
TRIAL_S_MAX: Final = 30
HASH_SEEDS: Final = ("1", "2")

log = logging.getLogger("kvstore.server")


class FoundFunction(NamedTuple):
    """A merge function that was named, or the reason why it cannot be loaded."""

    reference: str
    """MODULE:NAME."""
    origin: str
    """Where it was named, as text for people."""
    function: MergeFunction | None
    error: str = ""


def references(configured: Iterable[str]) -> dict[str, str]:
    """Return the functions named on this machine, without the built-in ones: MODULE:NAME → origin."""
    installed = sorted(entry_points(group=GROUP), key=lambda point: point.value)
    found = {point.value: f"entry point {point.name}" for point in installed}
    return found | {reference: "merge.functions" for reference in configured if reference not in found}


def find_all(configured: Iterable[str] = ()) -> list[FoundFunction]:
    """Load the built-in functions and all that are named."""
    built_in = [
        FoundFunction(f"{each.merge.__module__}:{each.merge.__name__}", BUILT_IN_ORIGIN, each) for each in BUILT_IN
    ]
    return built_in + [_try_load(reference, origin) for reference, origin in references(configured).items()]


def find_by_name(name: str, configured: Iterable[str] = ()) -> FoundFunction:
    """Find a function by NAME (the latest version), NAME@VERSION or MODULE:NAME, or raise ConfigError."""
    if ":" in name:
        return FoundFunction(name, "named in this command", load(name))
    found = [each for each in find_all(configured) if each.function is not None]
    matching = [
        each for each in found if each.function is not None and name in (str(each.function), each.function.name)
    ]
    if not matching:
        names = ", ".join(str(each.function) for each in found)
        raise ConfigError(f"there is no merge function {name!r} here, only {names}")
    return max(matching, key=lambda each: _version_key(each.function.version if each.function is not None else ""))


def _version_key(version: str) -> list[tuple[int, str]]:
    """Return a sort key in which 1.10 is later than 1.9."""
    return [(int(part) if part.isdecimal() else -1, part) for part in version.split(".")]


def _try_load(reference: str, origin: str) -> FoundFunction:
    try:
        return FoundFunction(reference, origin, load(reference))
    except ConfigError as error:
        return FoundFunction(reference, origin, None, str(error))


def load(reference: str) -> MergeFunction:
    """Load the function at MODULE:NAME. Raises ConfigError if there is none."""
    module, _, name = reference.partition(":")
    try:
        found = getattr(import_module(module), name)
    except (Exception, SystemExit) as error:  # importing runs foreign code, which may raise anything
        why = f"{type(error).__name__}: {error}"
        raise ConfigError(
            f"{reference} cannot be imported ({why}): is its package installed, or on PYTHONPATH?"
        ) from error
    if not isinstance(found, MergeFunction):
        raise ConfigError(f"{reference} is {found!r}, not a merge function: create one with @kvstore.merge_function")
    return found


# ── trials ────────────────────────────────────────────────────────────────────────────────────────────────────────────


def run_trials(reference: str) -> LawCheck:
    """Try a function that can be loaded, in two separate processes."""
    processes = [_start_trial(reference, seed) for seed in HASH_SEEDS]
    trials = [_read_trial(process) for process in processes]
    for trial in trials:
        if trial.broken is not None:
            return trial

    # Each process has kept a fingerprint of its results. They must be equal for the same values.
    function = load(reference)
    prints = zip(*(trial.prints for trial in trials), strict=False)  # a slower process has tried fewer values
    for (a, b, _), (one, other) in zip(triples_for(function), prints, strict=False):
        if one != other:
            shown = {
                name: format_result(function.form, function.form.encode(value)) for name, value in (("a", a), ("b", b))
            }
            law = "it is not deterministic: two processes return different results for a and b (is there a set in it?)"
            return trials[0]._replace(broken=LawViolation(law, shown))
    return trials[0]


def _start_trial(reference: str, hash_seed: str) -> "subprocess.Popen[bytes]":
    path = os.pathsep.join(filter(None, sys.path))
    environment = {**os.environ, "PYTHONPATH": path, "PYTHONHASHSEED": hash_seed}
    command = [sys.executable, "-P", "-m", "kvstore.server.merge_functions", reference]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def _read_trial(process: "subprocess.Popen[bytes]") -> LawCheck:
    """Return the result that a trial process printed."""
    try:
        output, errors = process.communicate(timeout=TRIAL_S_MAX)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
        return LawCheck(LawViolation(f"the trial did not finish within {TRIAL_S_MAX} s", {}), 0, 0, [])
    try:
        return msgspec.json.decode(output.splitlines()[-1] if output else b"", type=LawCheck)
    except msgspec.DecodeError:
        last = errors.decode(errors="replace").strip().rpartition("\n")[2]
        return LawCheck(
            LawViolation(f"it ended the process that tried it (status {process.returncode})", {"stderr": last}),
            0,
            0,
            [],
        )


# ── admission ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def admit(configured: Iterable[str]) -> MergeFunctionRegistry:
    """Return the functions that the node may use. Also log and return the reasons for refusing the others."""
    found = find_all(configured)
    admitted: dict[str, MergeFunction] = {}
    refused: dict[str, str] = {}

    for each in found:
        name = str(each.function or each.reference)
        if each.function is None:
            refused[name] = each.error
        elif name in admitted:
            refused[each.reference] = f"another function has the name {name}"
        elif each.origin != BUILT_IN_ORIGIN and (broken := run_trials(each.reference).broken) is not None:
            refused[name] = str(broken)
        else:
            admitted[name] = each.function

    for name, why in refused.items():
        log.error("merge function %s is not admitted: %s", name, why)
    return MergeFunctionRegistry(admitted.values(), refused)


if __name__ == "__main__":
    print(msgspec.json.encode(check_laws(load(sys.argv[1]))).decode())
