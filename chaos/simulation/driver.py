"""The driver of simulated runs: it builds the cluster, checks the invariants at every step, and reports what failed.

A script decides what clients and faults do. Those of drawn seeds are in `run.py` and `anomalies.py`, and that of
`--workload` is in `chaos/runner/sim_run.py`.
"""

import traceback
from collections.abc import Callable
from random import Random
from typing import Final, TypeVarTuple

from chaos.runner.sim_cluster import SimTestbed
from chaos.simulation.checks.invariants import Invariants
from chaos.simulation.checks.leaderless_invariants import LeaderlessInvariants
from chaos.simulation.checks.multileader_invariants import MultileaderInvariants
from chaos.simulation.checks.oracle import Violation
from chaos.simulation.checks.write_invariants import checked_rulings
from kvstore.faults.units import Micros
from kvstore.node.step.effects import Effects
from kvstore.node.step.requests import Answer, Request
from kvstore.sim.cluster import SimSettings, Simulator
from kvstore.sim.machine import Machine, NodeFailed
from kvstore.sim.scheduler import Trace
from kvstore.testing.cluster import Stuck

Arguments = TypeVarTuple("Arguments")
INVARIANTS: Final[dict[str, type[Invariants]]] = {
    "leader": Invariants,
    "leaderless": LeaderlessInvariants,
    "multileader": MultileaderInvariants,
}
CHECK_INVARIANTS: Final = "step invariants"
GENERAL_PATH_SHARE: Final = 0.3
"""The share of the nodes whose state machines take no shortcuts for puts."""


class Driver:
    """A simulated cluster under the invariants of a replication mode. It executes one script."""

    def __init__(
        self,
        settings: SimSettings,
        mode: str,
        on_line: Callable[[str], None] | None = None,
        *,
        stops_at_violation: bool = True,
    ) -> None:
        """`on_line` receives the trace. Without `stops_at_violation`, a violated invariant does not end the script, so
        the history of the clients can show the damage.
        """
        self.checks_steps = True
        """False after a violation, from which on the oracle is no longer that of the cluster."""
        self._stops_at_violation = stops_at_violation
        self._violation: Violation | None = None

        self.invariants = INVARIANTS[mode]()
        self.cluster = Simulator(settings, self, Trace(on_line))
        self.invariants.set_cluster(self.cluster)
        self.testbed = SimTestbed(self.cluster)

        # Modes and the shrinker append the names of random streams to the seed. These must not change the choice.
        seed, _, _ = settings.seed.partition("/")
        rng = Random(f"{seed}/fast paths")
        self.invariants.without_fast_paths = {
            name for name in self.cluster.machines if rng.random() < GENERAL_PATH_SHARE
        }

    def execute(self, script: Callable[[], None]) -> Violation | None:
        """Start the nodes, run the script, and end all clients. Return the first failure instead of raising it."""
        try:
            with checked_rulings():
                self.cluster.start()
                script()
        except Exception as error:
            return self._violation or _violation_of(error)
        finally:
            self.testbed.close()
        return self._violation

    # --- the observer of the simulator --------------------------------------------------------------------------------

    def started(self, machine: Machine) -> None:
        self.check(self.invariants.started, machine)

    def stepped(self, machine: Machine, effects: Effects) -> None:
        self.check(self.invariants.stepped, machine, effects)

    def replied(self, machine: Machine, request: Request, answer: Answer, asked_at: Micros) -> None:
        self.check(self.invariants.replied, machine, request, answer, asked_at)

    def failed(self, machine: Machine, reason: str) -> None:
        self.invariants.failed(machine, reason)

    def check(self, check: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Check invariants, unless one was violated before."""
        if not self.checks_steps:
            return
        try:
            check(*arguments)
        except Violation as violation:
            if self._stops_at_violation:
                raise
            self._violation = Violation(violation.check, f"at {self.testbed.now():.3f} s: {violation.finding}")
            self.checks_steps = False


def _violation_of(error: Exception) -> Violation:
    match error:
        case ExceptionGroup():  # a task has injected the fault, such as a restart, at which a check failed
            return _violation_of(error.exceptions[0])
        case Violation():
            return error
        case NodeFailed():
            return Violation("no node crashes", f"{error}\n{_traceback_tail(error.__cause__)}")
        case Stuck():
            return Violation("progress", str(error))
    return Violation("no simulator error", f"{type(error).__name__}: {error}\n{_traceback_tail(error)}")


def _traceback_tail(error: BaseException | None) -> str:
    """Return the last frames of a traceback."""
    frames = traceback.extract_tb(error.__traceback__)[-5:] if error is not None else []
    return "\n".join(f"    {'/'.join(f.filename.split('/')[-3:])}:{f.lineno} {f.name}: {f.line}" for f in frames)
