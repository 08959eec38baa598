"""Command line: `python -m chaos COMMAND`. The module of a command is imported only when the command is used."""

import logging
from importlib import import_module

import click

from kvstore.core.mode_names import MODE_ALIASES

# name -> (module, click command in the module, help text)
COMMANDS = {
    "agree": ("chaos.mutations.compare_live", "agree", "Compare broken rules in the simulator and on real nodes."),
    "backup": ("chaos.simulation.backup_command", "backup", "Check backups taken under faults in the simulator."),
    "campaign": ("chaos.campaigns.command", "campaign", "Search for failures, simulated and on real nodes."),
    "check": ("chaos.checkers.command", "check", "Check a recorded history."),
    "demo": ("chaos.demo.command", "demo", "Show faults on five real nodes, in all three modes."),
    "export": ("chaos.writers.command", "export", "Convert a history for other checkers."),
    "corpus": ("chaos.campaigns.corpus", "corpus", "Run failed seeds that have no test yet."),
    "feeds": ("chaos.feeds.command", "feeds", "Pause a consumer group through simulated faults."),
    "live": ("chaos.runner.command", "live", "Inject faults into real nodes under load."),
    "liveness": ("chaos.liveness.command", "liveness", "Time every kind of call after simulated faults."),
    "migration": ("chaos.migration.command", "migration", "Migrate old disks under faults in the simulator."),
    "month": ("chaos.month.command", "month", "Find what grows in a simulated month of light load."),
    "mutants": ("chaos.mutations.command", "mutants", "Break safety rules, and see which checks fail."),
    "report": ("chaos.reporting.command", "report", "Write an HTML report of a recorded run."),
    "scenarios": ("chaos.simulation.anomaly_command", "scenarios", "Try known isolation anomalies."),
    "shrink": ("chaos.shrinking.command", "shrink", "Reduce a failing seed to few faults."),
    "sim": ("chaos.simulation.command", "sim", "Run seeds with faults in the simulator."),
}


class LazyGroup(click.Group):
    """Click group that imports a command's module only to run it or to show its own help."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        module, name, _ = COMMANDS[cmd_name]
        command = getattr(import_module(module), name)
        assert isinstance(command, click.Command), f"{module}.{name} is not a command"
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, COMMANDS[name][2]) for name in self.list_commands(ctx)])


@click.group(cls=LazyGroup, context_settings={"token_normalize_func": lambda word: MODE_ALIASES.get(word, word)})
def main() -> None:
    """Inject faults into kvstore and check the histories of its clients."""
    logging.getLogger("kvstore.client.siblings").setLevel(logging.ERROR)  # the workloads create them on purpose


if __name__ == "__main__":
    main(prog_name="kvstore chaos")
