"""Celery on kvstore's queues. docs/guides/tasks.md is the guide.

broker_transport = "kvstore.integrations.celery:Transport"
result_backend = "kvstore.integrations.celery:Backend"

broker.py       the client of a process, and the keys
transport.py    what kombu calls: declare, publish, consume, acknowledge
intake.py       takes and holds the messages of a consumer, on the client's event loop
backend.py      results
testing.py      runs the waiting tasks in a test
"""

from kvstore.integrations.celery.backend import Backend
from kvstore.integrations.celery.testing import run_tasks
from kvstore.integrations.celery.transport import Transport

__all__ = ["Backend", "Transport", "run_tasks"]
