"""Imports are nine tenths of the time that opening takes, so a database that joins no cluster does without some."""

import subprocess
import sys

PROGRAM = """
import sys, kvstore
with kvstore.open(sys.argv[1]) as db:
    db.create_keyspace("notes", mode="multileader")
    db.put("a", b"1")
    assert list(db.scan()) == [(b"a", db.get("a"))]
print(*sys.modules)
"""
LIBRARIES = {"grpc", "h2", "hpack", "aiohttp", "rich", "sqlite3"}
PACKAGES = {"cli", "gateway", "local", "sim", "server.grpc_api", "server.sessions", "embedded.joining"}
LAYERS = {f"layers.{name}" for name in ("coordination", "documents", "mirrors", "parameters", "queues")}


def test_a_database_loads_neither_grpc_nor_gateways(tmp_path):
    loaded = set(subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], text=True).split())
    assert loaded & (LIBRARIES | {f"kvstore.{name}" for name in PACKAGES | LAYERS}) == set()
