"""The tasks of the Django project that tests/integrations/test_django.py creates."""

import asyncio
import sys
import time
from pathlib import Path

from django.db import connection
from django.tasks import task
from django.utils.functional import SimpleLazyObject

calls = []
lazy_object = SimpleLazyObject(lambda: calls.append("lazy object"))


def undeclared(*args):
    calls.append("undeclared")


@task
def echo(value=None, **named):
    calls.append(value)
    return [value, named]


@task
async def add_later(a, b):
    await asyncio.sleep(0)
    await echo.aenqueue("from a coroutine")
    return a + b


@task(queue_name="mails", takes_context=True)
def own_state(context):
    stored = own_state.get_result(context.task_result.id)
    return [context.attempt, stored.status]


@task
def misbehave(how):
    calls.append(how)
    match how:
        case "raise":
            raise ValueError("no tea in \udcff")
        case "raise much":
            raise ValueError("x" * (2 << 20))
        case "exit":
            sys.exit(0)
        case "interrupt" if len(calls) == 1:
            raise KeyboardInterrupt
    return {"object": object(), "much": "x" * (2 << 20), "nan": float("nan"), "keys": {1: 2}}.get(how)


@task
def query():
    with connection.cursor() as cursor:
        return cursor.execute("SELECT 7").fetchone()[0]


@task(backend="immediate", priority=5)
def foreign():
    return "ran"


@task
def log_run(file, number, seconds=0):
    with Path(file).open("a") as runs:
        runs.write(f"{number}\n")
    time.sleep(seconds)
    return number


@task
def wait_for_file(folder):
    (Path(folder) / "started").touch()
    while not (Path(folder) / "go").exists():
        time.sleep(0.02)


class Reports:
    @task
    def monthly():
        return "ran"
