"""Detects broken rules by seeds. This shows that the simulator's faults and checks would find such a bug."""

import gc
import re
import tomllib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from chaos.mutations.results import Detection
from chaos.mutations.rules import RULES
from chaos.simulation.determinism_guard import forbid_nondeterminism
from chaos.simulation.run import config_of, run_seed

CHECKS: dict[str, str] = tomllib.loads(Path(__file__).with_name("checks.toml").read_text("utf-8"))
"""The rules that seeds are known to detect, each with the check that fails."""
UNSPECIFIC_CHECKS = ("no node crashes", "progress", "convergence")
"""Checks that do not name the broken rule. Any other check may fail in their place."""
_INCONCLUSIVE = re.compile(r".*\b(TypeError|AttributeError|NameError|MemoryError)\b")
"""The patch no longer fits the code, or the run has reached the memory limit. That shows nothing about the rule."""


def search(name: str, seeds: Sequence[int], seconds: int, cached: int | None, *, same_check: bool) -> Detection:
    """Find a seed that fails only with the rule broken. The cached one runs first, then the most similar ones."""
    mode = RULES[name].mode
    if cached is not None:
        seeds = by_similarity({cached, *seeds}, cached, mode)[: len(seeds)]
    check = CHECKS.get(name, "")
    if not same_check or check in UNSPECIFIC_CHECKS:
        check = ""
    found = detect(name, seeds, seconds, check)
    with forbid_nondeterminism():
        if found.seed is not None and not run_seed(found.seed, seconds, mode=mode).valid:
            return Detection(name, message=f"seed {found.seed} also fails with the rule intact")
    return found


def detect(name: str, seeds: Iterable[int], seconds: int, check: str = "") -> Detection:
    """Run seeds with the rule broken until one fails this check, or any check if none is given."""
    rule = RULES[name]
    reason = "no seed fails"
    with rule.broken() as usage:
        for seed in seeds:
            gc.collect()  # the cycles of a run that reached the memory limit would leave nothing for the next
            report = None
            with suppress(MemoryError), forbid_nondeterminism():
                report = run_seed(seed, seconds, mode=rule.mode)
            if usage.misfit:
                break
            if report is None or report.valid or usage.problem:
                continue
            if check in ("", report.check) and not _INCONCLUSIVE.match(report.message):
                return Detection(name, seed, report.check, report.message)
            reason = f"seed {seed} fails in another way: {report.message}"
    return Detection(name, message=usage.problem or reason)


def by_similarity(seeds: Iterable[int], model: int, mode: str) -> list[int]:
    """Sort seeds by the share of faults and settings that they have in common with the model, which comes first."""
    wanted = _features(model, mode)

    def distance(seed: int) -> tuple[bool, float]:
        found = _features(seed, mode)
        return seed != model, len(found ^ wanted) / len(found | wanted)

    return sorted(seeds, key=distance)


def _features(seed: int, mode: str) -> set[object]:
    config = config_of(seed, mode)
    return {
        *config.fault_kinds,
        *(config.scenarios if "scenario" in config.fault_kinds else ()),
        ("nodes", config.cluster.nodes),
        ("leases", config.cluster.raft.lease_reads),
        ("partitioned", config.keyspace.partitions > 1),
        ("sessions", config.load.sessions > 0),
        ("watchers", config.load.watchers > 0),
    }
