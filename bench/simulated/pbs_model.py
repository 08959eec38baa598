"""Predicted staleness of quorum reads: the WARS model, by Monte Carlo simulation.

Bailis, Venkataraman, Franklin, Hellerstein and Stoica, "Probabilistically Bounded Staleness for Practical Partial
Quorums", PVLDB 5(8), 2012. A write reaches replica i after W_i, its acknowledgement the coordinator after A_i more; the
write commits with the W-th acknowledgement. A read that begins t later reaches replica i after R_i, and its response is
back after S_i more; it is consistent if one of the first R replicas that respond had the write when the read arrived.
Delays are independent. The result is the probability that a read is consistent, t after the commit.

Each trial gives one answer for all t: the `t` from which on the read is consistent. `of_paper` computes it for the
published model, in which the coordinator is not a replica. `of_ours` computes it for kvstore: coordinators are
replicas, drawn for writer and reader, with no delay to themselves; a read asks no more than R replicas; and a write
that reaches the reading coordinator while it waits for the others counts.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Protocol

from kvstore.benchmark.latencies import quantile

REPLICAS = 3


class DelayDistribution(Protocol):
    """A distribution of delays, in milliseconds."""

    def sample(self, rng: Random) -> float: ...


@dataclass(frozen=True, slots=True)
class Pareto:
    """No delay is below `scale_ms`; P(more than x) = (scale_ms / x) ** shape."""

    scale_ms: float
    shape: float

    def sample(self, rng: Random) -> float:
        return float(self.scale_ms * (1.0 - rng.random()) ** (-1.0 / self.shape))


@dataclass(frozen=True, slots=True)
class Exponential:
    """P(more than x) = exp(-rate * x), with the rate per millisecond."""

    rate: float

    def sample(self, rng: Random) -> float:
        return rng.expovariate(self.rate)


@dataclass(frozen=True, slots=True)
class Mixture:
    """The first distribution with this probability, else the other one."""

    share: float
    usual: DelayDistribution
    rare: DelayDistribution

    def sample(self, rng: Random) -> float:
        return (self.usual if rng.random() < self.share else self.rare).sample(rng)


@dataclass(frozen=True, slots=True)
class Samples:
    """Draws from measured delays."""

    values: tuple[float, ...]

    def sample(self, rng: Random) -> float:
        return rng.choice(self.values)


@dataclass(frozen=True, slots=True, kw_only=True)
class DelayModel:
    """One-way delays of the four messages. `apart_ms` is added, each way, for all replicas except the local one."""

    name: str
    w: DelayDistribution
    a: DelayDistribution
    r: DelayDistribution
    s: DelayDistribution
    apart_ms: float = 0.0


_SSD = Mixture(0.9122, Pareto(0.235, 10.0), Exponential(1.66))
_DISK = Mixture(0.38, Pareto(1.05, 1.51), Exponential(0.183))
_YAMMER = Mixture(0.982, Pareto(1.5, 3.8), Exponential(0.0217))
MODELS = {
    model.name: model
    for model in (
        DelayModel(name="LNKD-SSD", w=_SSD, a=_SSD, r=_SSD, s=_SSD),
        DelayModel(name="LNKD-DISK", w=_DISK, a=_SSD, r=_SSD, s=_SSD),
        DelayModel(
            name="YMMR",
            w=Mixture(0.939, Pareto(3.0, 3.35), Exponential(0.0028)),
            a=_YAMMER,
            r=_YAMMER,
            s=_YAMMER,
        ),
        DelayModel(name="WAN", w=_DISK, a=_SSD, r=_SSD, s=_SSD, apart_ms=75.0),
    )
}
"""The fits of the paper, table 3: LinkedIn's Voldemort on SSDs and on disks, Yammer's Riak; and three distant sites."""


@dataclass(frozen=True, slots=True)
class Trial:
    """One write and one read: the delays of each replica."""

    w: Sequence[float]
    a: Sequence[float]
    r: Sequence[float]
    s: Sequence[float]
    local: tuple[int, int] | None = None
    """The replicas local to the writer and to the reader; None if all are equally distant."""

    @classmethod
    def drawn(cls, model: DelayModel, rng: Random, replicas: int = REPLICAS) -> "Trial":
        w, a, r, s = ([delay.sample(rng) for _ in range(replicas)] for delay in (model.w, model.a, model.r, model.s))
        if not model.apart_ms:
            return cls(w, a, r, s)
        writer, reader = rng.randrange(replicas), rng.randrange(replicas)
        for local, there, back in ((writer, w, a), (reader, r, s)):
            for replica in range(replicas):
                if replica != local:
                    there[replica] += model.apart_ms
                    back[replica] += model.apart_ms
        return cls(w, a, r, s, (writer, reader))


@dataclass(frozen=True, slots=True)
class TrialResult:
    """The result of one trial, in milliseconds; a read is consistent from `visible_ms` after the commit on, 0: at
    once.
    """

    write_ms: float
    read_ms: float
    visible_ms: float


def of_paper(trial: Trial, read: int, write: int, rng: Random) -> TrialResult:
    """Evaluate a trial with the published model."""
    committed = sorted(w + a for w, a in zip(trial.w, trial.a, strict=True))[write - 1]
    answers = sorted((r + s, r, w) for r, s, w in zip(trial.r, trial.s, trial.w, strict=True))[:read]
    visible = min(w - committed - r for _, r, w in answers)
    return TrialResult(committed, answers[-1][0], max(0.0, visible))


def of_ours(trial: Trial, read: int, write: int, rng: Random) -> TrialResult:
    """Evaluate a trial for kvstore: both coordinators are replicas, drawn independently, or the local ones."""
    replicas = range(len(trial.w))
    writer, reader = trial.local or (rng.choice(replicas), rng.choice(replicas))
    arrived = [0.0 if i == writer else trial.w[i] for i in replicas]
    committed = sorted(0.0 if i == writer else trial.w[i] + trial.a[i] for i in replicas)[write - 1]
    others = rng.sample([i for i in replicas if i != reader], read - 1)
    answered = max((trial.r[i] + trial.s[i] for i in others), default=0.0)
    since = [arrived[reader] - answered, *(arrived[i] - trial.r[i] for i in others)]
    return TrialResult(committed, answered, max(0.0, min(since) - committed))


Way = Callable[[Trial, int, int, Random], TrialResult]


class Prediction:
    """The prediction for one model with R and W, from many trials.

    >>> law = Exponential(1.0)
    >>> predicted = Prediction(DelayModel(name="-", w=law, a=law, r=law, s=law), 2, 2, trials=100, seed=1)
    >>> predicted.consistent_at(0.0), predicted.visible_ms(0.999)
    (1.0, 0.0)
    """

    def __init__(
        self,
        model: DelayModel,
        read: int,
        write: int,
        *,
        trials: int,
        seed: int,
        way: Way = of_paper,
    ) -> None:
        rng = Random(seed)
        outcomes = [way(Trial.drawn(model, rng), read, write, rng) for _ in range(trials)]
        self._visible = sorted(outcome.visible_ms for outcome in outcomes)
        self._writes = sorted(outcome.write_ms for outcome in outcomes)
        self._reads = sorted(outcome.read_ms for outcome in outcomes)

    def consistent_at(self, after_ms: float) -> float:
        """Return the probability that a read is consistent if it begins this long after the commit."""
        return bisect_right(self._visible, after_ms) / len(self._visible)

    def visible_ms(self, share: float) -> float:
        """Return the t-visibility: the time after the commit from which on this share of reads is consistent."""
        return quantile(self._visible, share)

    def write_ms(self, share: float) -> float:
        """Return the latency that this share of writes does not exceed."""
        return quantile(self._writes, share)

    def read_ms(self, share: float) -> float:
        """Return the latency that this share of reads does not exceed."""
        return quantile(self._reads, share)
