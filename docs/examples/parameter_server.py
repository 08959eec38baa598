"""Train two models on a parameter server, while nodes and worker processes are killed. See parameter_server.md."""

import multiprocessing
import time
import uuid
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.process import BaseProcess

import click
import digit_models
import numpy as np
from digit_models import Array, Model

import kvstore
lazy from kvstore.client.sync.parameters import Parameters
lazy from kvstore.testing import LocalCluster  # so that worker processes start without it

PATIENCE_S = 60
"""How long a call waits: for a new leader, or for a worker that starts again."""


@dataclass
class Job:
    url: str
    name: str
    model: Model
    workers: int
    iterations: int
    delay: int | None

    def open(self, db: kvstore.Client) -> Parameters:
        shape, block = self.model.shape, self.model.block
        return db.parameters(self.name, shape, workers=self.workers, delay=self.delay, dtype="float64", block=block)


def work(job: Job, number: int) -> None:
    """A worker. It has no code for failures: after a restart, `worker.iteration` is where it continues."""
    with kvstore.Client(job.url, timeout=PATIENCE_S) as db:
        worker = job.open(db).worker(number)
        while worker.iteration < job.iterations:
            images = digit_models.batch_of(number, job.workers, worker.iteration)
            rows = job.model.rows(images)
            worker.push(job.model.step(images, worker.pull(rows)), rows)


def start_worker(job: Job, number: int, stack: ExitStack) -> BaseProcess:
    process = multiprocessing.get_context("spawn").Process(target=work, args=(job, number))
    process.start()
    stack.callback(process.join)
    stack.callback(process.kill)
    return process


def wait_for_iteration(parameters: Parameters, iteration: int, processes: list[BaseProcess]) -> None:
    """Wait until worker 0 has reached an iteration."""
    while parameters.iterations()[0] < iteration:
        if any(process.exitcode for process in processes):
            raise click.ClickException("a worker has failed")
        time.sleep(0.02)


def train(db: kvstore.Client, job: Job, cluster: LocalCluster | None) -> tuple[list[int], Array]:
    """Run the workers. Kill a node after a third of the iterations, and a worker after two thirds."""
    parameters, node = job.open(db), None
    with ExitStack() as stack:
        processes = [start_worker(job, number, stack) for number in range(job.workers)]
        wait_for_iteration(parameters, job.iterations // 3, processes)
        if cluster is not None:
            node = db.where(f"{job.name}/block/0").leader or "n1"
            cluster.kill(node)
            print(f"  at {parameters.iterations()}: killed {node}, the leader of the first block")
        wait_for_iteration(parameters, 2 * job.iterations // 3, processes)
        processes[0].kill()
        print(f"  at {parameters.iterations()}: killed worker 0; starting {f'{node} and ' if node else ''}it again")
        if cluster is not None and node is not None:
            cluster.start(node)
        processes[0] = start_worker(job, 0, stack)
        for process in processes:
            process.join()
    return parameters.iterations(), parameters.pull()


def check(job: Job, iterations: list[int], values: Array) -> None:
    """Compare with one process: sequential runs have its parameters, the others nine tenths of its progress."""
    model, alone = job.model, digit_models.train_alone(job.model, job.workers, job.iterations)
    first, loss, expected = model.loss(np.zeros(model.shape)), model.loss(values), model.loss(alone)
    difference = abs(values - alone).max()
    print(f"  at {iterations}: loss {first:.4f} -> {loss:.4f}; in one process {expected:.4f}")
    print(f"  the parameters differ from those of one process by at most {difference:.0e}")
    is_close = difference < 1e-9 if job.delay == 0 else first - loss >= 0.9 * (first - expected)
    if not is_close or iterations != [job.iterations] * job.workers:
        raise click.ClickException("the result is wrong")


@click.command(help=__doc__)
@click.option("--workers", type=click.IntRange(1, 4), default=3, show_default=True)
@click.option("--iterations", type=click.IntRange(10), default=90, show_default=True, help="Of each worker.")
@click.option("--url", help="Use this cluster and keyspace, and kill no node.")
def main(workers: int, iterations: int, url: str | None) -> None:
    regression, factorisation = digit_models.load()
    runs: list[tuple[Model, int | None, str]] = [
        (regression, 0, "sequential"),
        (factorisation, 4, "delay of at most 4"),
        (regression, None, "eventual"),
    ]
    with ExitStack() as stack:
        cluster = None
        if url is None:
            cluster = stack.enter_context(LocalCluster())
            url = cluster.url
        db = stack.enter_context(kvstore.Client(url, timeout=PATIENCE_S))
        for model, delay, consistency in runs:
            print(f"{model.name}, {workers} workers, {consistency}")
            job = Job(url, f"parameters/{uuid.uuid4().hex}", model, workers, iterations, delay)
            try:
                check(job, *train(db, job, cluster))
            finally:
                db.delete_range(f"{job.name}/")
    print("all results agree with one process")


if __name__ == "__main__":
    try:
        main()
    except kvstore.errors.KvError as error:
        raise SystemExit(f"{error.code}: {error}") from None
