"""The application of the workers in `tests/integrations/test_celery_worker.py`. It finds its cluster by KVSTORE_URL."""

import os
import time

from celery import Celery

import kvstore

app = Celery(set_as_current=False)
app.conf.update(
    broker_transport="kvstore.integrations.celery:Transport",
    result_backend="kvstore.integrations.celery:Backend",
    broker_transport_options={"visibility": os.environ.get("VISIBILITY", "30s")},
    task_acks_late=True,
    task_reject_on_worker_lost=True,
)


@app.task(name="add", shared=False)
def add(a, b):
    return a + b


@app.task(name="total", shared=False)
def total(numbers):
    return sum(numbers)


@app.task(name="fail_once", bind=True, shared=False)
def fail_once(self):
    if not self.request.retries:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task(name="hang_once", bind=True, shared=False)
def hang_once(self):
    if not self.request.delivery_info["redelivered"]:
        with kvstore.connect() as db:
            db.put("hanging", str(os.getpid()).encode())
        time.sleep(600)
    return "again"


@app.task(name="record", shared=False)
def record(number, path):
    time.sleep(0.1)
    with open(path, "a") as runs:
        runs.write(f"{number}\n")
