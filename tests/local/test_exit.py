"""Databases that are not closed: the interpreter ends cleanly, after the application's own atexit functions."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import dedent

import pytest

import kvstore

ROOT = Path(__file__).parents[2]


def ending(program: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run Python text with warnings shown; `folder` is its first argument."""
    command = [sys.executable, "-W", "default::ResourceWarning", "-c", dedent(program), str(folder)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)


def test_a_function_registered_with_atexit_still_has_its_database(tmp_path: Path) -> None:
    program = """
        import atexit, sys, kvstore

        @atexit.register
        def last_words():
            users.put("stopped", b"yes")
            print(users.get("stopped"), flush=True)

        users = kvstore.open(sys.argv[1]).space("user:")
        users.put("1", b"Ada")
    """
    ended = ending(program, tmp_path / "data")
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "b'yes'\n", "")
    with kvstore.open(tmp_path / "data") as db:
        assert dict(db.scan()) == {b"user:1": b"Ada", b"user:stopped": b"yes"}


ENDINGS = {
    "a daemon thread retries": """
        def follow(events):
            while True:
                try:
                    list(events)
                    db.get("a")
                except KvError as error:
                    print(error, file=sys.stderr)

        db = kvstore.open(sys.argv[1])
        threading.Thread(target=follow, args=[db.watch()], name="daemon", daemon=True).start()
        db.put("a", b"1")
    """,
    "a group watch is open": """
        events = kvstore.open(sys.argv[1]).watch(group="mailer").__enter__()
    """,
    "an atexit function drops the client": """
        clients = []
        atexit.register(clients.clear)
        clients.append(kvstore.open(sys.argv[1]))
    """,
}


@pytest.mark.parametrize("name", ENDINGS)
def test_no_event_loop_outlives_the_interpreter(tmp_path: Path, name: str) -> None:
    """The first finalizer registers the atexit function of `weakref`, which therefore runs before that of kvstore."""
    beginning = """
        import atexit, sys, threading

        @atexit.register
        def show_threads():
            print([thread.name for thread in threading.enumerate() if thread.name != "daemon"])
            for thread in threading.enumerate():
                if thread.name == "daemon":
                    thread.join(10)

        import kvstore
        from kvstore.core.errors import KvError
    """
    ended = ending(beginning + ENDINGS[name], tmp_path / "data")
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "['MainThread']\n", "")


def test_closing_ends_a_call_that_pauses_in_another_thread(tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as pool, kvstore.open(tmp_path / "data") as db:
        started = threading.Event()

        async def pause() -> None:
            started.set()
            await asyncio.sleep(30)

        call = pool.submit(db._thread.run, pause())
        assert started.wait(30)
    assert isinstance(call.exception(), kvstore.errors.OutcomeUnknown)


def test_a_database_closed_inside_an_offline_block_may_leave_it(tmp_path: Path) -> None:
    with kvstore.open(tmp_path / "data") as db, db.offline():
        db.close()


async def test_an_asynchronous_database_closed_inside_an_offline_block_may_leave_it(tmp_path: Path) -> None:
    async with await kvstore.open_async(tmp_path / "data") as db, db.offline():
        await db.close()


def test_a_closed_client_does_not_hide_the_error_of_a_block(tmp_path: Path) -> None:
    db = kvstore.open(tmp_path / "data")
    with pytest.raises(ZeroDivisionError), db.lock("report"), db.transaction():
        db.close()
        raise ZeroDivisionError
