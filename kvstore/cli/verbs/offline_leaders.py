"""Offline leaders: their table in kvstore status, and kvstore cluster forget.

An offline leader is an embedded database outside the cluster that is a leader of a multileader keyspace.
"""

from typing import Any

from kvstore.cli.cluster_view import ClusterView
from kvstore.cli.context import Context
from kvstore.cli.formats import local_time
from kvstore.cli.registry import Argument, CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, Column, DoneResult, Shape, TableResult

COLUMNS = (
    Column("name", title="offline leader"),
    Column("state"),
    Column("keyspace"),
    Column("prefix"),
    Column("lag", Shape.NUMBER),
    Column("heard"),
)


def offline_leaders_table(view: ClusterView) -> TableResult:
    """Return a table of the offline leaders with their replication lag and last contact."""
    rows = [
        (
            leader.name,
            "connected" if leader.connected else "away",
            leader.keyspace,
            leader.prefix or None,
            leader.lag,
            local_time(leader.heard_ms) if leader.heard_ms else None,
        )
        for leader in view.offline_leaders
    ]
    return TableResult(columns=COLUMNS, rows=rows, one="offline leader", many="offline leaders")


def offline_leaders_document(view: ClusterView) -> list[dict[str, Any]]:
    """Return the offline leaders as JSON."""
    return [{name: getattr(leader, name) for name in leader.__slots__} for leader in view.offline_leaders]


def forget(context: Context, parsed: Parsed) -> CliResult:
    name = str(parsed.word("name"))
    context.client.forget_leader(name)
    return DoneResult(message=f"OK  offline leader {name} was removed", facts={"forgotten": name})


COMMANDS = (
    CliCommand(
        ("cluster", "forget"),
        "remove an offline leader that will not return",
        forget,
        section="inspection and repair",
        arguments=(Argument("name", metavar="NAME", help="its name, as shown by status"),),
        examples=(Example("cluster forget laptop-3f9a1c"),),
        about="An offline leader is an embedded database that has joined a multileader keyspace:\n"
        "kvstore.open(join=...). The cluster then stops keeping changes and tombstones for it. If it connects\n"
        "again, it is refused and keeps its data; with rejoin=True it joins under a new name.",
    ),
)
