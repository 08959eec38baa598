"""The command line on a real node in this process, which outlives its commands."""

from typing import Any, cast

import kvstore
from tests.support.cli.fake_client import CommandLine


class SharedClient:
    """A client that a command does not close."""

    def __init__(self, db: kvstore.Client) -> None:
        self._db = db

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db, name)

    def close(self) -> None:
        """Keep the client open for the next command."""


def command_line_on(db: kvstore.Client) -> CommandLine:
    return CommandLine(client=cast(Any, SharedClient(db)))
