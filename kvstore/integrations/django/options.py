"""The OPTIONS of a backend in the setting TASKS, and the client that they name."""

import os
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, Self

from django.tasks.exceptions import InvalidTaskBackend
from django.utils.module_loading import import_string

from kvstore.client.arguments.times import ttl_ms_of
from kvstore.client.basics.deadlines import seconds_of
from kvstore.client.sync.client import Client
from kvstore.client.sync.space import Space
from kvstore.core.errors import InvalidRequest

DEFAULTS: Final[dict[str, Any]] = {"CLIENT": None, "RESULT_TTL": "7d", "VISIBILITY": "30s", "ATTEMPTS": 5}
ATTEMPTS_MAX: Final = 100
"""A result has the id of a worker for each attempt."""


@dataclass(frozen=True, slots=True)
class BackendOptions:
    client_path: str | None
    result_ttl_s: float
    visibility_s: float
    attempts: int

    @classmethod
    def parse(cls, alias: str, given: dict[str, Any]) -> Self:
        """Raises InvalidTaskBackend."""
        setting = f"TASKS[{alias!r}]['OPTIONS']"
        if unknown := given.keys() - DEFAULTS.keys():
            raise InvalidTaskBackend(
                f"{setting} has the unknown option {unknown.pop()!r}: use {', '.join(DEFAULTS)}. "
                "The address of the cluster comes from CLIENT, or else from KVSTORE_URL"
            )

        options = DEFAULTS | given
        if not isinstance(options["CLIENT"], str | None):
            raise InvalidTaskBackend(f"{setting}: CLIENT is the dotted path of a client, such as 'shop.store.db'")
        if type(options["ATTEMPTS"]) is not int or not 1 <= options["ATTEMPTS"] <= ATTEMPTS_MAX:
            raise InvalidTaskBackend(f"{setting}: ATTEMPTS must be a whole number from 1 to {ATTEMPTS_MAX}")
        try:
            result_ttl_s = ttl_ms_of(seconds_of(options["RESULT_TTL"], "RESULT_TTL")) / 1000
            visibility_s = seconds_of(options["VISIBILITY"], "VISIBILITY")
            return cls(options["CLIENT"], result_ttl_s, visibility_s, options["ATTEMPTS"])
        except InvalidRequest as error:
            raise InvalidTaskBackend(f"{setting}: {error}") from None

    def client(self) -> Space[Any]:
        """Look the client up for each use, because a test may replace it. Raises InvalidTaskBackend."""
        if self.client_path is None:
            return _default_client(os.environ.get("KVSTORE_URL"))

        try:
            client = import_string(self.client_path)
        except ImportError as error:
            raise InvalidTaskBackend(f"the option CLIENT of TASKS cannot be imported: {error}") from error
        if not isinstance(client, Space):
            raise InvalidTaskBackend(f"the option CLIENT of TASKS must name a kvstore.Client, got {type(client)}")
        return client


@lru_cache(maxsize=1)
def _default_client(url: str | None) -> Client:
    """Django creates a backend for each thread or request, and they share this client.

    `url` is only the key of the cache: the fixtures give each test its own KVSTORE_URL.
    """
    return Client()
