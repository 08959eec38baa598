"""Lets the tests of a release import the internal names that their fakes use, although these have moved since.

`test_released_suites.py` copies this file into the release. Examples run in other processes, and do not get its help.
"""

import subprocess
from pkgutil import resolve_name

from kvstore import released_paths

RENAMED = {
    "cli.shell.interpreter.complete_commands": "cli.lexer.complete_commands",
    "cli.shell.interpreter.run_commands": "cli.shell.scripts.run_commands",
    "clocks.hybrid_clock.stamp_at": "clocks.hybrid_clock.timestamp_at",
    "data_model.commands.StampRun": "data_model.commands.TimestampRun",
    "node.metadata.commands.apply.encode_change": "node.metadata.commands.apply.encode_command",
}
REMOVED = ("client.rpc.write_attempts.SLOW_S_MIN", "embedded.database.HomeClusterClient", "local.clusters.kept_nodes")
"""Fixtures only replace these."""


def install(repository, release):
    command = ["git", "diff", "--find-renames=30%", "-l0", "--name-status", "--diff-filter=R", release, "--", "kvstore"]
    for line in subprocess.check_output(command, cwd=repository, text=True).splitlines():
        _, former, present = line.split()
        released_paths.MOVED.setdefault(_module_of(former), _module_of(present))

    causality = vars(resolve_name("kvstore.clocks.causality"))
    causality.update(vars(resolve_name("kvstore.clocks.encoding")) | causality)  # the codecs were a part of it
    for former, present in RENAMED.items():
        _define(former, resolve_name(f"kvstore.{present}"))
    for former in REMOVED:
        _define(former, None)


def _define(path, value):
    module, _, name = path.rpartition(".")
    setattr(resolve_name(f"kvstore.{module}"), name, value)


def _module_of(file):
    return file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
