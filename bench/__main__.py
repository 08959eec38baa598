"""Command line of the benchmarks: python -m bench. A subcommand's module is imported when it is called."""

import asyncio
import importlib
import signal
import sys
from types import FrameType

import click

COMMANDS = {
    "load": ("bench.load", "Load a fresh local cluster of kvstore and measure it."),
    "compare": ("bench.compare", "Compare kvstore with another store under the same load."),
    "manual": ("bench.manual", "Measure every table of the manual in one run."),
    "redis": ("bench.scenarios.redis_port", "Measure the Redis port beside the kvstore client, Valkey and etcd."),
    "txn": ("bench.scenarios.txn", "Measure the cost of transactions compared with puts."),
    "anti-entropy": ("bench.scenarios.anti_entropy", "Measure how leaderless replicas compare and repair data."),
    "staleness": ("bench.simulated.staleness", "Measure the staleness of leaderless reads (simulated)."),
    "hedging": ("bench.simulated.hedging", "Measure tail latency with a slow replica (simulated)."),
    "regions": ("bench.simulated.regions", "Measure the latency of each mode across three regions (simulated)."),
    "scale": ("bench.simulated.scale", "Measure throughput and the cost of a call on up to 100 nodes (simulated)."),
    "watch": ("bench.scenarios.watch", "Measure the delay of watches, and the cost of idle ones."),
    "queue": ("bench.scenarios.job_queue", "Measure jobs a second, and the cost of a job in a long queue."),
    "celery": ("bench.scenarios.celery_tasks", "Measure Celery's tasks a second and latency beside Valkey."),
    "fairness": ("bench.scenarios.fairness", "Measure the latency of a quiet client beside one that floods the node."),
    "embedded": ("bench.scenarios.embedded", "Measure get and put of an embedded database beside the fsync."),
    "idle": ("bench.scenarios.idle", "Measure memory and CPU of idle nodes, with few and many keyspaces."),
    "calls": ("bench.scenarios.calls", "Measure calls with a few keys, short scans and locks, beside gets and puts."),
    "fill": ("bench.scenarios.fill", "Measure cost, stalls and disk space while a keyspace grows."),
    "backup": ("bench.scenarios.backup", "Measure backup and restore beside cp and etcd, and their cost for clients."),
    "cold": ("bench.scenarios.cold", "Measure loads on data that is not in memory, beside a quiet client."),
    "large": ("bench.scenarios.large", "Measure restart, repair, rebuild, backup and restore of a large keyspace."),
    "members": ("bench.scenarios.members", "Measure a join, a replacement and splits under load."),
    "soak": ("bench.scenarios.soak", "Test that the memory of nodes stays flat under an hour of load."),
    "spike": ("bench.scenarios.spike", "Test that the cluster recovers from a sudden overload."),
    "stress": ("bench.scenarios.stress", "Raise the load until latency misses its objective, and test the recovery."),
    "plan": ("bench.planning.plan", "Predict latency over load with a queueing network, beside measurements."),
    "simulator": ("bench.simulated.simulator", "Measure the CPU time of a simulated cluster."),
    "floor": ("bench.scenarios.baseline", "Measure fsync, LMDB, TCP and gRPC on this machine."),
}


class LazyGroup(click.Group):
    """Subcommands by name; each module defines its own as `command`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, _ = COMMANDS[cmd_name]
        command = importlib.import_module(module).command
        assert isinstance(command, click.Command), f"{module}.command is not a command"
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the subcommands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, summary) for name, (_, summary) in COMMANDS.items()])


@click.command(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Measure kvstore on this machine, and compare it with other stores.

    Exit status: 0 done, 1 a measurement or a test failed, 2 wrong usage or something that is not installed.
    """
    signal.signal(signal.SIGTERM, _end)


def _end(_signal: int, _frame: FrameType | None) -> None:
    """Exit through every `with` block, so that a terminated benchmark stops the stores it started."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        sys.exit(128 + signal.SIGTERM)
    # The signal may have interrupted a protocol's callback, where uvloop logs a SystemExit and continues.
    loop.call_soon_threadsafe(sys.exit, 128 + signal.SIGTERM)


if __name__ == "__main__":
    main(prog_name="python -m bench")
