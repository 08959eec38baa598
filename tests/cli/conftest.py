"""Lets `export` read a fake client, which has no feeds and no concurrent writers."""

from contextlib import nullcontext

import pytest

from kvstore.cli.verbs import export_keys
from kvstore.client.snapshots.whole_keyspaces import open_snapshots
from tests.support.cli.fake_client import FakeClient


@pytest.fixture(autouse=True)
def snapshots_of_fake_clients(monkeypatch):
    def open_any(spaces, prefix, **options):
        if isinstance(spaces[0], FakeClient):
            return nullcontext([space.scan_records(prefix) for space in spaces])
        return open_snapshots(spaces, prefix, **options)

    monkeypatch.setattr(export_keys, "open_snapshots", open_any)
