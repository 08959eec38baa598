"""Checks that a cluster makes progress under load. The other checkers accept a cluster that refuses every call."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from chaos.checkers.verdict import Checked, Verdict, verdict_of

GOODPUT_MIN: Final = 0.7
SHARE_OF_DEAD_MIN: Final = 0.8
RECOVERY_S_MAX: Final = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """What happened during one load. What an injected fault has caused is left out."""

    load: str = "the load"
    elections: int = 0
    lost_leases: int = 0
    failed_quiet_calls: int = 0
    """Calls to another keyspace, which has little load."""
    goodput: float | None = None
    """The calls that succeeded in time, as a share of those that the cluster has the capacity for."""
    recovery_s: float | None = None
    """Seconds from the end of the load until all new calls succeeded again."""
    share_of_dead: float | None = None
    """The calls that succeeded beside a slow node, as a share of those after it was killed."""


def check_progress(*loads: Progress) -> Verdict:
    findings = tuple(f"{each.load}: {finding}" for each in loads for finding in _findings(each))
    return verdict_of(findings, checked=Checked(len(loads), "load"))


def _findings(progress: Progress) -> Iterator[str]:
    if progress.elections:
        yield f"{progress.elections} elections without a fault"
    if progress.lost_leases:
        yield f"{progress.lost_leases} leases were lost"
    if progress.failed_quiet_calls:
        yield f"{progress.failed_quiet_calls} calls to a quiet keyspace failed"
    if progress.goodput is not None and progress.goodput < GOODPUT_MIN:
        yield f"goodput fell to {progress.goodput:.0%} of the capacity"
    if progress.recovery_s is not None and progress.recovery_s > RECOVERY_S_MAX:
        yield f"calls still failed {progress.recovery_s:.1f} s after its end"
    if progress.share_of_dead is not None and progress.share_of_dead < SHARE_OF_DEAD_MIN:
        yield f"clients got {progress.share_of_dead:.0%} of what they get without that node"
