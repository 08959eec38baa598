"""Sizes, settings, errors, commands and methods in docs/reference are those of the code."""

import filecmp
import inspect
import re
from dataclasses import fields
from pathlib import Path

import kvstore
from kvstore.cli.context import SCRIPT_BYTES_MAX
from kvstore.cli.entry_point import make_registry
from kvstore.cli.file_formats.csv_pairs import CELL_CHARS_MAX
from kvstore.cli.registry import Availability
from kvstore.client.rpc import in_flight_limit
from kvstore.core import errors, limits
from kvstore.gateway import takers
from kvstore.gateway.http.schema import ITEMS_MAX
from kvstore.node import config
from kvstore.node.causal.derived_indexes import INDEXES_MAX
from kvstore.node.requests.validation import OPERATIONS_PER_BATCH_MAX
from kvstore.partitioning.keyspaces import REPLICAS_MAX
from kvstore.replication.leaderless.settings import RECORD_BYTES_MAX, SIBLINGS_MAX
from kvstore.replication.write_rules import MERGED_LIMIT_FACTOR
from kvstore.server.http.bodies import WAIT_S_MAX
from kvstore.server.http.connection import HEAD_BYTES_MAX, HEADERS_MAX
from kvstore.transactions.messages import DURATION_MS_MAX, OPERATIONS_MAX
from tools import reference

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs" / "reference"
KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
YEAR_MS = 365 * 86_400_000
REQUEST = f"{limits.REQUEST_BYTES_MAX // MIB} MiB"
PARTITIONS = config.LimitsConfig()
SIZES = {
    "key": [f"{limits.KEY_BYTES_MAX} bytes"],
    "value": [f"{limits.VALUE_BYTES_DEFAULT // MIB} MiB", f"{limits.VALUE_BYTES_MAX // MIB} MiB"],
    "one request": [REQUEST],
    "input of the command line": [f"{SCRIPT_BYTES_MAX // MIB} MiB", f"{CELL_CHARS_MAX:,}"],
    "an HTTP request": [
        f"{HEAD_BYTES_MAX // KIB} KiB",
        f"{HEADERS_MAX}",
        f"{ITEMS_MAX:,}",
        REQUEST,
        f"{WAIT_S_MAX:.0f} seconds",
    ],
    "large HTTP bodies in a node's memory": [f"{config.LimitsConfig().queue_bytes_max // MIB} MiB"],
    "operations in flight of one Python client": [
        f"{in_flight_limit.OPERATIONS_MAX:,}",
        f"{in_flight_limit.BYTES_MAX // MIB} MiB",
    ],
    "calls of HTTP and gRPC that wait for a job": [f"{takers.TAKERS_MAX:,}", f"{takers.WAIT_S_MAX:.0f} seconds"],
    "connections of clients to a node": [f"{config.LimitsConfig().connections_max:,}"],
    "element of a CRDT set, register in a map": [f"{limits.ELEMENT_BYTES_MAX // KIB} KiB"],
    "siblings of a key": [
        f"{SIBLINGS_MAX}",
        f"{SIBLINGS_MAX * MERGED_LIMIT_FACTOR:,}",
        f"{RECORD_BYTES_MAX // MIB} MiB",
        f"{limits.RECORD_BYTES_MAX // MIB} MiB",
    ],
    "ids of writes while a replica is away": [f"{limits.HELD_OUTCOME_BYTES_MAX // GIB} GiB"],
    "partitions in mode `leader`": [f"{limits.PARTITIONS_MAX:,}", f"{limits.SHARED_PARTITIONS_MAX:,}"],
    "partitions in the other modes": [
        f"{PARTITIONS.keyspace_partitions_max}",
        f"{PARTITIONS.partitions_max}",
    ],
    "indexes without a leader": [f"{INDEXES_MAX}", f"{PARTITIONS.index_bytes_max // MIB} MiB"],
    "replicas of a partition": [f"{REPLICAS_MAX}"],
    "nodes of a cluster": [f"{config.MEMBERS_MAX}"],
    "`ttl`": [f"{limits.TTL_MS_MAX // YEAR_MS} years"],
    "a transaction": [f"{OPERATIONS_MAX:,}", REQUEST, f"{DURATION_MS_MAX // 1000} seconds"],
    "an atomic batch": [f"{OPERATIONS_PER_BATCH_MAX:,}", REQUEST],
    "stored data of a node": [f"{config.StorageConfig().map_bytes_max // GIB} GiB"],
}
NUMBER = re.compile(r"\d[\d,]*(?: (?:bytes|[KMG]iB|years|seconds))?")


def section(page: str, heading: str) -> str:
    """The text from a heading to the next one of its level."""
    text = (DOCS / page).read_text(encoding="utf-8").partition(f"\n## {heading}\n")[2]
    return text.partition("\n## ")[0]


def test_limits() -> None:
    rows = re.findall(r"^\| \[?([^|\]]+?)(?:\]\([^)]*\))? \| (.+) \|$", section("limits.md", "Sizes"), re.MULTILINE)
    assert {name: NUMBER.findall(text) for name, text in rows[1:]} == SIZES


def test_generated_pages_are_fresh(tmp_path: Path) -> None:
    reference.generate(tmp_path)
    stale = [page.name for page in reference.PAGES if not filecmp.cmp(tmp_path / page, ROOT / page, False)]
    assert not stale, "run python tools/regenerate.py and commit what it writes"


def entries(page: str) -> set[str]:
    return set(re.findall(r"^### `(.+)`$", (DOCS / page).read_text(encoding="utf-8"), re.MULTILINE))


def test_settings() -> None:
    tables = [field.default_factory for field in fields(config.NodeConfig) if callable(field.default_factory)]
    settings = {f"{table.TABLE}.{field.name}" for table in tables for field in fields(table)}
    assert len(settings) > 40 and settings <= entries("settings.md")


def test_errors() -> None:
    for name, kind in errors.BY_CODE.items():
        assert f"May have happened: {'**yes**' if kind().maybe_applied else 'no'}." in section("errors.md", name)
        assert "[Read more](" in section("errors.md", name)


def test_commands() -> None:
    """The page has every command, in the section in which `kvstore help` lists it."""
    for command in make_registry().at(Availability.CLI):
        assert f"### `kvstore {command.name}`" in section("commands.md", command.section.capitalize())


def test_examples_are_not_shown_as_prose() -> None:
    prose = re.sub(r"```.*?```|`[^`]*`", "", (DOCS / "python.md").read_text(encoding="utf-8"), flags=re.DOTALL)
    assert not re.findall(r".*\w\.\w+\(.*", prose)


def test_methods_of_the_client() -> None:
    documented = entries("python.md")
    for name, _ in inspect.getmembers(kvstore.Client, inspect.isfunction):
        assert name.startswith("_") or {f"Client.{name}", f"Space.{name}"} & documented, name
