"""Backend: Celery's results, as keys in the keyspace of the broker.

It has no counter for chords, because a task that runs twice would count twice, and start the callback too early.
Celery then polls for the end of a chord with a task of its own.
"""

from typing import Any, Final

from celery.backends.base import KeyValueStoreBackend

from kvstore.client.sync.space import Space
from kvstore.core.errors import KvError
from kvstore.integrations.celery.broker import RESULTS, broker_at

TIMEOUT_S: Final = 60
"""A call outlasts an outage of this length. Celery does not run a task again whose result it could not store."""


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """Stores results until `result_expires`."""

    supports_autoexpire = True
    supports_native_join = True

    @property
    def _results(self) -> Space[bytes]:
        return broker_at(self.app.conf.broker_write_url).db.space(RESULTS)

    def get(self, key: bytes) -> bytes | None:
        return self._results.get(key, timeout=TIMEOUT_S)

    def mget(self, keys: list[bytes]) -> dict[bytes, bytes]:
        return self._results.get_many(keys, timeout=TIMEOUT_S)

    def set(self, key: bytes, value: str | bytes) -> None:
        data = value.encode() if isinstance(value, str) else value
        self._results.put(key, data, ttl=self.expires or None, timeout=TIMEOUT_S)

    def delete(self, key: bytes) -> None:
        self._results.delete(key, timeout=TIMEOUT_S)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, KvError) and exc.retryable

    def as_uri(self, include_password: bool = False) -> Any:
        return self.app.connection_for_write().as_uri(include_password)
