"""Draw the curves of the parameter server paper in small, on three nodes. See parameter_server.md."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import digit_models
import numpy as np
from digit_models import Array, Model
from matplotlib.figure import Figure

from kvstore.testing import LocalCluster
from kvstore.testing.cluster import Cluster

COMPUTE_S, STRAGGLER_CHANCE, STRAGGLER_FACTOR = 0.02, 0.1, 6
INJECTED = (
    f"Injected: each iteration sleeps {COMPUTE_S * 1000:.0f} ms in place of a large computation, and "
    f"{STRAGGLER_CHANCE:.0%} of them (stragglers) {STRAGGLER_FACTOR} times as long. One run each."
)
PUSHES_MAX = 2000
Panel = Any


@dataclass
class Run:
    """Workers that train until the loss reaches the model's target. They are tasks of this process."""

    model: Model
    workers: int = 4
    delay: int | None = 4
    pulls_all: bool = False
    skips_small: bool = False
    kill_at_push: int | None = None
    curve: list[tuple[float, float]] = field(default_factory=list)
    """Seconds and loss."""
    pushes: int = 0
    computing_s: float = 0
    """Of all workers together."""
    bytes_moved: tuple[int, int] = (0, 0)
    """Pulled and pushed."""
    killed_s: float | None = None

    @property
    def seconds(self) -> float:
        return self.curve[-1][0]

    async def train(self, cluster: Cluster) -> None:
        async with cluster.async_client(timeout=30) as db:
            name = f"run{cluster.now}"
            shared, observed = [
                await db.parameters(
                    name, self.model.shape, workers=self.workers, delay=self.delay, block=self.model.block
                )
                for _ in range(2)  # so that the bytes of the workers are counted alone
            ]
            workers = [await shared.worker(number) for number in range(self.workers)]
            node, began = (await db.where(f"{name}/block/0")).leader or "n1", cluster.now
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(self.work(cluster, *each)) for each in enumerate(workers)]
                while not self.curve or self.curve[-1][1] > self.model.target:
                    if self.pushes > PUSHES_MAX:
                        raise click.ClickException(f"{self.model.name} does not reach its target")
                    if self.kill_at_push is not None and self.pushes >= self.kill_at_push and self.killed_s is None:
                        self.killed_s = cluster.now - began
                        cluster.kill(node)
                    await asyncio.sleep(0.05 if self.curve else 0)
                    loss = self.model.loss(await observed.pull())
                    self.curve.append((cluster.now - began, loss))
                for task in tasks:
                    task.cancel()
            self.bytes_moved = shared.bytes_pulled, shared.bytes_pushed

    async def work(self, cluster: Cluster, number: int, worker: Any) -> None:
        stragglers, skips = np.random.default_rng(number), np.random.default_rng(number + self.workers)
        while True:
            images = digit_models.batch_of(number, self.workers, worker.iteration)
            rows = self.model.rows(images)
            values = (await worker.pull())[rows] if self.pulls_all else await worker.pull(rows)
            began, amounts = cluster.now, self.model.step(images, values)
            await asyncio.sleep(COMPUTE_S * (STRAGGLER_FACTOR if stragglers.random() < STRAGGLER_CHANCE else 1))
            self.computing_s += cluster.now - began
            await worker.push(skip_small(amounts, skips) if self.skips_small else amounts, rows)
            self.pushes += 1


def skip_small(amounts: Array, rng: Any) -> Array:
    """A filter: round small amounts at random to 0, which is not sent, or to a threshold. The mean stays the same."""
    threshold = 4 * abs(amounts).mean()
    rounded = np.sign(amounts) * threshold * (rng.random(amounts.shape) * threshold < abs(amounts))
    return np.where(abs(amounts) < threshold, rounded, amounts)


def measure(cluster: Cluster, label: str, run: Run) -> Run:
    cluster.run(run.train(cluster))
    pulled, pushed = (each / 1e6 for each in run.bytes_moved)
    print(f"  {label:28}{run.seconds:5.1f} s {run.pushes:4} pushes {pulled:6.2f} MB pulled {pushed:5.2f} MB pushed")
    return run


def draw_stacked(panel: Panel, labels: list[str], parts: dict[str, list[float]]) -> None:
    bottom = np.zeros(len(labels))
    for name, heights in parts.items():
        bars = panel.bar(labels, heights, bottom=bottom, label=name)
        bottom += heights
    panel.bar_label(bars, [f"{total:.1f}" for total in bottom])
    panel.set_ylim(0, 1.35 * bottom.max())
    panel.legend(loc="upper right", ncols=2)


def draw_times(panel: Panel, runs: dict[str, Run]) -> None:
    computing = [run.computing_s / run.workers for run in runs.values()]
    waiting = [run.seconds - busy for run, busy in zip(runs.values(), computing, strict=True)]
    draw_stacked(panel, list(runs), {"computing": computing, "pulling, pushing, waiting": waiting})
    panel.set_ylabel("seconds to the target")


def draw_delay(cluster: Cluster, model: Model, panel: Panel) -> None:
    delays = {"0\nsequential": 0, "1": 1, "2": 2, "4": 4, "8": 8, "none\neventual": None}
    draw_times(panel, {text: measure(cluster, f"delay {d}", Run(model, delay=d)) for text, d in delays.items()})
    panel.set_xlabel("delay bound (4 workers)")


def draw_workers(cluster: Cluster, model: Model, panel: Panel) -> None:
    draw_times(panel, {str(n): measure(cluster, f"workers {n}", Run(model, workers=n)) for n in (1, 2, 4, 8)})
    panel.set_xlabel("workers (delay bound 4)")


def draw_filters(cluster: Cluster, model: Model, panel: Panel) -> None:
    runs = {
        "no filter": Run(model, pulls_all=True),
        "needed rows": Run(model),
        "+ skip small": Run(model, skips_small=True),
    }
    pulled, pushed = np.array([measure(cluster, label, run).bytes_moved for label, run in runs.items()]).T / 1e6
    draw_stacked(panel, list(runs), {"pulled": pulled, "pushed": pushed})
    panel.set(xlabel="4 workers, delay bound 4", ylabel="MB of values to the target")


def draw_failure(cluster: Cluster, model: Model, panel: Panel) -> None:
    killed = Run(model, kill_at_push=60)
    for label, run in {"no failure": Run(model), "a server killed": killed}.items():
        panel.plot(*zip(*measure(cluster, label, run).curve, strict=True), ".-", markersize=3, label=label)
    cluster.mend()
    panel.axvline(killed.killed_s, color="gray", linestyle=":", label="kill -9 of a leader")
    panel.set(xlabel="seconds (4 workers, delay bound 4)", ylabel="loss")
    panel.legend()


PICTURES: dict[str, Callable[[Cluster, Model, Panel], None]] = {
    "delay": draw_delay,
    "workers": draw_workers,
    "filters": draw_filters,
    "failure": draw_failure,
}


@contextmanager
def picture(path: Path) -> Iterator[list[Panel]]:
    figure = Figure(figsize=(10, 3.6), dpi=80, layout="constrained")
    figure.supxlabel(INJECTED, fontsize=9)
    yield figure.subplots(1, 2)
    figure.savefig(path)
    print(f"wrote {path.name}")


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(PICTURES)))
@click.option("--out", type=click.Path(exists=True, file_okay=False, path_type=Path), default=".", show_default=True)
def main(names: tuple[str, ...], out: Path) -> None:
    models: tuple[Model, ...] = digit_models.load()
    with LocalCluster() as cluster:
        for name in names or PICTURES:
            with picture(out / f"parameter-{name}.png") as panels:
                for model, panel in zip(models, panels, strict=True):
                    print(title := f"{model.name}, to a loss of {model.target}")
                    panel.set_title(title)
                    PICTURES[name](cluster, model, panel)


if __name__ == "__main__":
    main()
