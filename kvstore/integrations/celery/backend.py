"""Backend: Celery's results, as keys in the keyspace of the broker.

It has no counter for chords, because a task that runs twice would count twice, and start the callback too early.
Celery then polls for the end of a chord with a task of its own.
"""

from typing import Any, Final

from celery.backends.base import KeyValueStoreBackend

from kvstore.client.foundation.retries import Retries
from kvstore.client.sync.space import Space
from kvstore.core.errors import KvError
from kvstore.integrations.celery.broker import RESULTS, Broker, broker_at
from kvstore.layers.queues.job_store import lasting_ttl

TIMEOUT_S: Final = 60
"""A call outlasts an outage of this length. Only `store_result` waits longer."""


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    """Stores results until `result_expires`."""

    supports_autoexpire = True
    supports_native_join = True

    @property
    def _broker(self) -> Broker:
        return broker_at(self.app.conf.broker_write_url)

    @property
    def _results(self) -> Space[bytes]:
        return self._broker.db.space(RESULTS)

    def store_result(self, task_id: str, *arguments: Any, **options: Any) -> Any:
        """Wait out an outage, because Celery would store its error as the result, and not run the task again."""
        retries = Retries(self._broker.base, f"storing the result of task {task_id}")
        while True:
            try:
                return super().store_result(task_id, *arguments, **options)
            except KvError as error:
                self._broker.loop.run(retries.pause_after(error))

    def get(self, key: bytes) -> bytes | None:
        return self._results.get(key, timeout=TIMEOUT_S)

    def mget(self, keys: list[bytes]) -> dict[bytes, bytes]:
        return self._results.get_many(keys, timeout=TIMEOUT_S)

    def set(self, key: bytes, value: str | bytes) -> None:
        data = value.encode() if isinstance(value, str) else value
        ttl_s = self.expires or lasting_ttl(self._results.info(timeout=TIMEOUT_S))
        self._results.put(key, data, ttl=ttl_s, timeout=TIMEOUT_S)

    def delete(self, key: bytes) -> None:
        self._results.delete(key, timeout=TIMEOUT_S)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, KvError) and exc.retryable

    def as_uri(self, include_password: bool = False) -> Any:
        return self.app.connection_for_write().as_uri(include_password)
