"""A command line on a keyspace of any mode: the real client, connected to the fake cluster of the client tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from kvstore.client.sync.client import Client
from tests.support.cli.fake_client import CommandLine, FakeClient
from tests.support.client.fake_cluster import FakeCluster
from tests.support.client.fake_leaderless import FakeLeaderlessCluster


@contextmanager
def leaderless_line() -> Iterator[tuple[CommandLine, Client, FakeLeaderlessCluster]]:
    cluster = FakeLeaderlessCluster()
    with line_on(cluster) as (line, db):
        yield line, db, cluster


@contextmanager
def line_on(cluster: FakeCluster) -> Iterator[tuple[CommandLine, Client]]:
    with Client(cluster.url, timeout=60, link=cluster.link) as db:
        yield CommandLine(client=cast(FakeClient, _SharedClient(db))), db


class _SharedClient:
    """The client, which is not closed after every command."""

    def __init__(self, db: Client) -> None:
        self._db = db

    def __getattr__(self, name: str) -> object:
        return getattr(self._db, name)

    def close(self) -> None:
        """The test that created the client closes it."""
