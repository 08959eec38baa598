"""run_tasks: a worker for an application's tests. It needs no thread or process, so it also runs in a simulation."""

from contextlib import suppress
from itertools import filterfalse
from typing import Any

from celery.app.trace import build_tracer
from celery.exceptions import NotRegistered
from celery.worker.request import Request
from kombu import Queue


def run_tasks(app: Any, *, wait: float = 2) -> int:
    """Run the tasks of all queues of a Celery application on this thread, and return the number of runs.

    It returns when no task has become due for `wait` seconds. As in a worker, the exception of a task is its result.
    """
    runs = 0

    def run(message: Any) -> None:
        nonlocal runs
        name = message.headers.get("task")
        if name not in app.tasks:
            message.reject()
            if task_id := message.headers.get("id"):
                app.backend.mark_as_failure(task_id, NotRegistered(name))
            return

        runs += 1
        task = app.tasks[name]
        task.__trace__ = task.__trace__ or build_tracer(task.name, task, app=app)

        def end(*_: object) -> None:
            message.ack()  # `execute` rejects a task that fails or retries, which a worker acknowledges

        Request(message, app=app, task=task, on_ack=end, on_reject=end).execute()

    with app.connection_for_read() as connection:
        consumer = app.amqp.TaskConsumer(connection, on_message=run)
        consumer.qos(prefetch_count=1)
        queue_names = connection.transport.broker.queue_names
        with consumer:
            while True:
                for name in sorted(filterfalse(consumer.consuming_from, queue_names())):
                    consumer.add_queue(Queue(name))
                consumer.consume()

                with suppress(TimeoutError):
                    while True:
                        connection.drain_events(timeout=wait)
                if all(map(consumer.consuming_from, queue_names())):  # a task may have begun another queue
                    break
    return runs
