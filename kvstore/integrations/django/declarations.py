"""Finds the task that a stored call names.

Every client that may write to a queue can choose that name, and importing a module runs its code. So a name is only
looked up among the modules that the project itself has imported, and must lead to a function with `@task`.
"""

import sys
from dataclasses import replace
from inspect import getattr_static

from django.tasks.base import DEFAULT_TASK_PRIORITY, Task
from django.tasks.exceptions import InvalidTask
from django.utils.module_loading import autodiscover_modules

from kvstore.integrations.django.records import Call


def import_tasks() -> None:
    """Import the module `tasks` of each installed app."""
    autodiscover_modules("tasks")


def declared_task(module: str, name: str) -> Task | None:
    found: object = sys.modules.get(module)
    for part in name.split("."):  # a task may be in a class
        found = getattr_static(found, part, None)

    # `isinstance` would evaluate a lazy object of Django.
    return found if issubclass(type(found), Task) and isinstance(found, Task) else None


def task_of(call: Call, alias: str) -> Task:
    """Return the task as it was enqueued. Raises InvalidTask."""
    task = declared_task(call.module, call.name)
    if task is None:
        import_tasks()
        task = declared_task(call.module, call.name)
    if task is None:
        raise InvalidTask(
            f"this process knows no task {call.name!r:.200} in {call.module!r:.200}: declare it with @task in the "
            "module `tasks` of an installed app, or import its module there"
        )

    # It may be declared for another backend, which has priorities.
    return replace(
        task, backend=alias, queue_name=call.queue_name, run_after=call.run_after, priority=DEFAULT_TASK_PRIORITY
    )
