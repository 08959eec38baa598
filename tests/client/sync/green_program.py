"""The program of test_green_threads.py. Arguments: gevent or eventlet, how it is patched, a URL."""

import os
import sys
from contextlib import contextmanager
from importlib import import_module, metadata

import kvstore

LIBRARY, ORDER, URL = sys.argv[1:]
HAS_GREEN_THREADS = ORDER != "native-threads"

# If httpx2 is installed, eventlet's resolver imports it, and eventlet then prints a traceback even without kvstore.
installed_version = metadata.version
metadata.version = lambda name: "0" if name == "httpx2" else installed_version(name)
green = import_module(LIBRARY)


def patch():
    if LIBRARY == "gevent":
        import_module("gevent.monkey").patch_all(thread=HAS_GREEN_THREADS)
    else:
        green.monkey_patch(all=True, thread=HAS_GREEN_THREADS)


def result_of(thread):
    return thread.get() if LIBRARY == "gevent" else thread.wait()


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


def greenlets_share_a_client(db):
    threads = [green.spawn(db.increment, "count") for _ in range(20)]
    assert sorted(map(result_of, threads)) == list(range(1, 21))


def a_waiting_call_lets_others_run(db):
    with db.watch("news") as events:
        reader = green.spawn(next, events)
        green.sleep(0.05)
        db.put("news", b"1")
        assert result_of(reader).value == b"1"
        with raises(green.Timeout), green.Timeout(0.05):
            next(events)


def a_lock_excludes_greenlets(db):
    def add():
        with db.lock("lock"):
            db.put("text", db.get("text", b"") + b"x")

    for thread in [green.spawn(add) for _ in range(3)]:
        result_of(thread)
    assert db.get("text") == b"xxx"


def the_loop_is_invisible_to_the_program_and_to_other_clients():
    with kvstore.connect(URL, timeout=30) as other:
        other.backup("backups", progress=lambda _: green.sleep(0.001))
        with raises(RuntimeError):
            import_module("asyncio").get_running_loop()


def a_child_leaves_the_replies_to_its_parent(db):
    child = os.fork()
    if not child and LIBRARY == "eventlet":
        green.hubs.use_hub()  # as servers do: its hub shares an epoll with the parent
    for _ in range(20):
        db.increment("forked")
    if not child:
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert db.get("forked") == b"40"


def a_silent_node_ends_in_a_timeout():
    with import_module("socket").socket() as silent, raises(kvstore.errors.KvError):
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        kvstore.connect(f"kv://127.0.0.1:{silent.getsockname()[1]}", timeout=0.2)


if ORDER != "import-first":
    patch()
space = kvstore.Client(URL.replace("127.0.0.1", "localhost"), timeout=30).space(f"{LIBRARY}:{ORDER}:")  # never closed
if ORDER == "import-first":
    patch()
greenlets_share_a_client(space)
a_waiting_call_lets_others_run(space)
a_lock_excludes_greenlets(space)
the_loop_is_invisible_to_the_program_and_to_other_clients()
a_child_leaves_the_replies_to_its_parent(space)
a_silent_node_ends_in_a_timeout()
if HAS_GREEN_THREADS:
    with raises(kvstore.errors.InvalidRequest):
        kvstore.open("embedded")
print("done")
