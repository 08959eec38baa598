"""Runs the tasks of `django.tasks` on kvstore's queues. docs/guides/tasks.md shows its use.

`options`       the OPTIONS of the setting TASKS, and the client that they name
`records`       what is stored of a task: its call and its state
`declarations`  finds the task that a call names
`backend`       enqueues tasks, and returns their results
`worker`        runs them; the command `kvstore_worker` starts it
"""

from kvstore.integrations.django.backend import TaskBackend, enqueue_in
from kvstore.integrations.django.worker import Worker, WorkerLost

__all__ = ["TaskBackend", "Worker", "WorkerLost", "enqueue_in"]
