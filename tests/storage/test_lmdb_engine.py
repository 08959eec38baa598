"""The LMDB engine: what survives a killed process, growth of the map, pinned pages, and reports of damage."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from errno import ENOSPC
from pathlib import Path
from random import Random
from textwrap import dedent
from threading import Thread
from typing import Any

import lmdb
import pytest

from kvstore.core.errors import Corruption, KvError, RequestTooLarge, StorageFull, Unavailable
from kvstore.core.ids import Millis
from kvstore.storage.engine import DiskBatch
from kvstore.storage.lmdb_engine import DATA_FILE, LmdbEngine, WriteTransaction, translated
from tests.support.sigkill import last_output

ROOT = Path(__file__).parents[2]
MIB = 1 << 20
Open = Callable[..., LmdbEngine]


class Clock:
    """A clock that stands until it is moved."""

    now = Millis(0)

    def __call__(self) -> Millis:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def open_engine(folder: Path, clock: Clock) -> Iterator[Open]:
    opened: list[LmdbEngine] = []

    def open_it(**settings: Any) -> LmdbEngine:
        for engine in opened:
            engine.close()
        opened.append(LmdbEngine.open(folder, now_ms=clock, snapshot_ms_max=Millis(60_000), **settings))
        return opened[-1]

    yield open_it
    for engine in opened:
        engine.close()


def put(**rows: bytes) -> DiskBatch:
    batch = DiskBatch()
    for key, value in rows.items():
        batch.put(key.encode(), value)
    return batch


def many(count: int, size: int, prefix: bytes = b"row") -> DiskBatch:
    batch = DiskBatch()
    for number in range(count):
        batch.put(b"%s%06d" % (prefix, number), b"v" * size)
    return batch


# ── what survives ──


def test_everything_is_there_after_reopening(open_engine: Open) -> None:
    engine = open_engine()
    engine.commit(many(1_000, 100))
    engine.commit(put(row000500=b"changed"))
    engine = open_engine()
    assert len(list(engine.scan(b"", b"\xff"))) == 1_000
    assert engine.get(b"row000500") == b"changed"
    assert engine.size_bytes() > 100_000


COMMITTER = """
    import sys
    from pathlib import Path
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.lmdb_engine import LmdbEngine

    engine = LmdbEngine.open(Path(sys.argv[1]), map_bytes_start=1 << 20)
    number = int(engine.get(b"latest") or b"0")
    while True:
        number += 1
        batch = DiskBatch()
        batch.put(b"latest", b"%d" % number)
        batch.put(b"row%09d" % number, b"v" * 500)
        engine.commit(batch)
        print(number, flush=True)  # the acknowledgement: after this line the batch must never be lost
"""


def test_a_killed_process_loses_nothing_it_acknowledged(folder: Path, open_engine: Open) -> None:
    acknowledged = 0
    for lines_wanted in (1, 40, 150):
        acknowledged = last_output(COMMITTER, str(folder), lines=lines_wanted, before=acknowledged)
        engine = open_engine()
        latest = int(engine.get(b"latest") or b"0")
        rows = [int(key[3:]) for key, _ in engine.scan(b"row", b"rox")]
        assert latest in (acknowledged, acknowledged + 1), "at most the one batch that was in progress"
        assert rows == list(range(1, latest + 1)), "a batch is there whole or not at all"
        engine.close()


def test_two_threads_one_writes_one_reads_and_batches_stay_whole(open_engine: Open) -> None:
    engine = open_engine(map_bytes_start=MIB)
    failures: list[BaseException] = []

    def write() -> None:
        try:
            for number in range(300):
                engine.commit(put(left=b"%d" % number, right=b"%d" % number, **{f"fat{number}": b"f" * 10_000}))
        except BaseException as error:
            failures.append(error)

    writer = Thread(target=write)
    writer.start()
    seen = []
    while writer.is_alive():
        engine.refresh()
        snapshot = engine.snapshot()
        try:
            left, right = snapshot.get(b"left"), snapshot.get(b"right")
        except Unavailable:  # the map grew below the snapshot
            continue
        assert left == right
        seen.append(int(engine.get(b"left") or b"-1"))
    writer.join()
    assert not failures
    assert seen == sorted(seen)
    assert engine.get(b"left") == b"299"
    assert len(list(engine.scan(b"fat", b"fau"))) == 300


@pytest.mark.parametrize("use", [lambda it: it.apply(put(a=b"1")), WriteTransaction.commit, WriteTransaction.abort])
def test_a_write_transaction_belongs_to_the_thread_that_began_it(
    open_engine: Open, use: Callable[[WriteTransaction], None]
) -> None:
    engine = open_engine()
    transaction = engine.begin()
    with ThreadPoolExecutor(1) as other, pytest.raises(AssertionError, match="the thread that began it"):
        other.submit(use, transaction).result()
    transaction.apply(put(a=b"1"))
    transaction.commit()
    assert engine.get(b"a") == b"1"


def test_two_writers_are_an_error_and_no_deadlock(open_engine: Open) -> None:
    engine = open_engine()
    transaction = engine.begin()
    failures: list[BaseException] = []

    def write() -> None:
        try:
            engine.commit(put(a=b"1"))
        except AssertionError as error:
            failures.append(error)

    other = Thread(target=write)
    other.start()
    other.join()
    (failure,) = failures  # pytest may have added what it saw: it rewrites assertions of all that comes with a plugin
    assert str(failure).startswith("another thread has a write transaction open")
    transaction.abort()
    engine.commit(put(a=b"2"))


def test_an_aborted_transaction_leaves_nothing(open_engine: Open) -> None:
    engine = open_engine()
    transaction = engine.begin()
    transaction.apply(put(a=b"1"))
    transaction.abort()
    transaction.abort()
    assert engine.get(b"a") is None
    engine.commit(put(b=b"1"))


def test_range_deletes_can_be_bounded(open_engine: Open) -> None:
    engine = open_engine()
    engine.commit(many(100, 10))
    wipe = DiskBatch()
    wipe.delete_range(b"row000000", b"row000050")
    wipe.delete_range(b"row000050", b"row000100")
    transaction = engine.begin()
    with pytest.raises(RequestTooLarge, match="more than"):
        transaction.apply(wipe, rows_deleted_max=99)
    transaction.abort()
    transaction = engine.begin()
    transaction.apply(wipe, rows_deleted_max=100)
    transaction.commit()
    assert list(engine.scan(b"", b"\xff")) == []


# ── the map ──


def test_the_map_grows_and_views_that_were_open_raise(open_engine: Open) -> None:
    engine = open_engine(map_bytes_start=MIB)
    engine.commit(put(first=b"1"))
    snapshot, scan = engine.snapshot(), engine.scan(b"", b"\xff")
    for number in range(32):
        engine.commit(many(100, 5_000, prefix=b"%02d" % number))
    assert engine.file_bytes() > 16 * MIB
    assert engine.get(b"first") == b"1"
    assert len(list(engine.scan(b"0", b"4"))) == 3_200
    with pytest.raises(Unavailable, match="the map grew"):
        snapshot.get(b"first")
    with pytest.raises(Unavailable, match="the map grew"):
        next(scan)
    assert open_engine(map_bytes_start=MIB).get(b"first") == b"1"


def test_one_batch_may_be_larger_than_the_map(open_engine: Open) -> None:
    engine = open_engine(map_bytes_start=MIB)
    engine.commit(put(large=b"v" * 20 * MIB))
    assert len(engine.get(b"large") or b"") == 20 * MIB


def test_pages_that_a_snapshot_pins_fill_the_map_and_come_back(open_engine: Open) -> None:
    engine = open_engine(map_bytes_max=4 * MIB, reserve_bytes=MIB, disk_reserve_bytes=0)
    engine.commit(many(100, 10_000))
    snapshot = engine.snapshot()
    with pytest.raises(StorageFull, match="mapsize limit"):
        for _ in range(20):
            engine.commit(many(100, 10_000))
    assert not engine.is_full()
    snapshot.close()
    for _ in range(20):
        engine.commit(many(100, 10_000))
    assert engine.file_bytes() <= 5 * MIB


def test_deletes_have_a_part_of_the_reserve_that_peers_cannot_use(open_engine: Open) -> None:
    engine = open_engine(map_bytes_max=4 * MIB, reserve_bytes=8 * MIB, disk_reserve_bytes=0)
    assert not engine.is_exhausted(5 * MIB) and engine.is_exhausted(6 * MIB + 1)
    assert not engine.is_exhausted(6 * MIB + 1, share_left=4) and engine.is_exhausted(7 * MIB + 1, share_left=4)


def test_without_views_rewriting_does_not_grow_the_file(open_engine: Open) -> None:
    engine = open_engine(map_bytes_max=64 * MIB, disk_reserve_bytes=0)
    for _ in range(50):
        engine.commit(many(100, 10_000))
    assert engine.file_bytes() < 6 * MIB
    assert engine.size_bytes() < 2 * MIB


# ── the watchdog ──


def test_old_snapshots_are_closed_and_raise(open_engine: Open, clock: Clock) -> None:
    engine = open_engine()
    engine.commit(put(a=b"1"))
    old, scan = engine.snapshot(), engine.scan(b"", b"\xff")
    clock.now = Millis(10_000)
    engine.commit(put(a=b"2"))
    young = engine.snapshot()
    clock.now = Millis(20_000)
    engine.commit(put(a=b"3"))

    assert engine.close_old_snapshots(Millis(70_000)) == 0
    assert old.get(b"a") == b"1"
    assert engine.close_old_snapshots(Millis(70_001)) == 1
    with pytest.raises(Unavailable, match="older than 60000 ms"):
        old.get(b"a")
    with pytest.raises(Unavailable, match="older than 60000 ms"):
        next(scan)
    with pytest.raises(Unavailable, match="older than 60000 ms"):
        list(old.scan(b"", b"\xff"))
    assert young.get(b"a") == b"2"
    assert engine.get(b"a") == b"3"


def test_a_snapshot_of_what_is_still_the_latest_is_never_too_old(open_engine: Open, clock: Clock) -> None:
    engine = open_engine()
    engine.commit(put(a=b"1"))
    snapshot = engine.snapshot()
    clock.now = Millis(10_000_000)
    assert engine.close_old_snapshots(clock.now) == 0
    assert snapshot.get(b"a") == b"1"


def test_the_watchdog_closes_a_view_that_was_not_renewed(open_engine: Open) -> None:
    """Commits of another thread, and no reads: only the watchdog runs."""
    engine = open_engine(map_bytes_max=4 * MIB, reserve_bytes=MIB)

    def write() -> None:
        engine.commit(many(100, 10_000))

    for _ in range(20):
        writer = Thread(target=write)
        writer.start()
        writer.join()
        engine.close_old_snapshots(Millis(0))
    assert len(list(engine.scan(b"", b"\xff"))) == 100


# ── damage ──


def test_a_file_that_was_cut_off_is_refused(open_engine: Open, folder: Path) -> None:
    open_engine(disk_reserve_bytes=0).commit(many(1_000, 1_000))
    open_engine(disk_reserve_bytes=0).close()
    data = (folder / DATA_FILE).read_bytes()
    (folder / DATA_FILE).write_bytes(data[: len(data) // 2])
    with pytest.raises(Corruption, match="was cut off"):
        open_engine()


def test_a_file_that_lacks_only_free_pages_is_whole(open_engine: Open, folder: Path) -> None:
    """LMDB does not write a page that was taken at the end of the file and given back in the same transaction."""
    engine, rng = open_engine(disk_reserve_bytes=0), Random(1)

    def lacks_pages() -> bool:
        info = engine._environment.info()
        return (folder / DATA_FILE).stat().st_size < (info["last_pgno"] + 1) * engine._page_bytes

    for _ in range(30):
        rows = {f"row{rng.randrange(400):05}": rng.randbytes(rng.choice((10, 100, 900, 9_000))) for _ in range(100)}
        batch = put(**rows)
        for _ in range(100):
            batch.delete(b"row%05d" % rng.randrange(400))
        engine.commit(batch)
        if lacks_pages():
            break
    assert lacks_pages(), "another seed is needed"
    found = list(engine.scan(b"", b"\xff"))
    engine.close()
    assert list(open_engine().scan(b"", b"\xff")) == found


def test_a_file_whose_creation_met_a_full_disk_is_created_again(
    open_engine: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_one_page(path: str, **options: Any) -> None:
        lmdb.Environment(path, **options).close()
        os.truncate(folder / DATA_FILE, 4096)
        raise lmdb.DiskError("No space left on device")

    with monkeypatch.context() as patch, pytest.raises(StorageFull):
        patch.setattr(lmdb, "open", write_one_page)
        open_engine()
    open_engine().commit(put(a=b"1"))


def test_the_heap_of_the_process_does_not_reach_the_file(folder: Path) -> None:
    """With this variable, glibc fills all memory that it hands out with the complement of the byte."""
    program = f"""
        from pathlib import Path
        from kvstore.storage.engine import DiskBatch
        from kvstore.storage.lmdb_engine import LmdbEngine

        batch = DiskBatch()
        for size in (10, 3_000, 5_000, 50_000):
            batch.put(b"key:%d" % size, b"v" * size)
        engine = LmdbEngine.open(Path({str(folder)!r}))
        engine.commit(batch)
        engine.close()
    """
    environment = os.environ | {"MALLOC_PERTURB_": str(0xFF ^ ord("#"))}
    subprocess.run([sys.executable, "-c", dedent(program)], cwd=ROOT, env=environment, check=True)

    content = (folder / DATA_FILE).read_bytes()
    assert b"v" * 50_000 in content and b"#" * 8 not in content


def test_a_file_that_is_no_database_is_refused(open_engine: Open, folder: Path) -> None:
    folder.mkdir()
    (folder / DATA_FILE).write_bytes(b"not a database " * 1_000)
    with pytest.raises(Corruption, match=r"opening .*data"):
        open_engine()


def test_a_page_of_garbage_is_reported_as_corruption(open_engine: Open, folder: Path) -> None:
    engine = open_engine()
    engine.commit(many(1_000, 1_000))
    snapshot = engine.snapshot()
    with (folder / DATA_FILE).open("r+b") as file:
        for page in range(2, engine.file_bytes() // 4096):  # all but the two meta pages
            file.seek(page * 4096)
            file.write(b"\xaa" * 16)
    for _ in range(3):
        with pytest.raises(Corruption):
            engine.get(b"row000001")
        with pytest.raises(Corruption):
            list(engine.scan(b"", b"\xff"))
        with pytest.raises(Corruption):
            snapshot.get(b"row000001")


def test_one_directory_is_open_once(open_engine: Open, folder: Path) -> None:
    open_engine()
    with pytest.raises(Unavailable, match="opening"):
        LmdbEngine.open(folder)


DISK_FAILS = """
    import resource, signal, sys
    from pathlib import Path
    from kvstore.core.errors import OutcomeUnknown, Unavailable
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.lmdb_engine import LmdbEngine

    def commit(key, value):
        batch = DiskBatch()
        batch.put(key, value)
        engine.commit(batch)

    engine = LmdbEngine.open(Path(sys.argv[1]))
    commit(b"before", b"1")
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limit[1]))
    try:
        commit(b"during", b"v" * (2 << 20))
    except OutcomeUnknown as error:
        print("unknown:", error)
    resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    try:
        commit(b"after", b"1")
    except Unavailable as error:
        print("refused:", error)
    print(engine.get(b"before"), engine.get(b"during"), engine.get(b"after"))
"""


def test_after_a_failed_write_every_later_one_is_refused(folder: Path) -> None:
    command = [sys.executable, "-c", dedent(DISK_FAILS), str(folder)]
    reported = subprocess.run(command, capture_output=True, cwd=ROOT, text=True, check=True).stdout.splitlines()
    assert reported[0].startswith("unknown: a commit failed")
    assert reported[1].startswith("refused: ") and "takes no more writes" in reported[1]
    assert reported[2] == "b'1' None None"


DISK_IS_FULL = """
    import sys
    from pathlib import Path
    from kvstore.core.errors import StorageFull
    from kvstore.storage.engine import DiskBatch
    from kvstore.storage.lmdb_engine import LmdbEngine

    def rows(first, last):
        batch = DiskBatch()
        for number in range(first, last):
            batch.put(b"%06d" % number, b"v" * 1000)
        return batch

    engine = LmdbEngine.open(Path(sys.argv[1]) / "data")
    number = 0
    try:
        while True:
            engine.commit(rows(number, number + 100))
            number += 100
    except StorageFull as error:
        print("full:", error)
    assert engine.free_bytes() < 200_000
    assert len(list(engine.scan(b"", b"z"))) == number > 1_000
    for first in range(0, number, 50):
        wipe = DiskBatch()
        wipe.delete_range(b"%06d" % first, b"%06d" % (first + 50))
        engine.commit(wipe)
    assert engine.free_bytes() > 1_000_000
    engine.commit(rows(0, 1_000))
    engine.close()
    engine = LmdbEngine.open(Path(sys.argv[1]) / "data")
    print(len(list(engine.scan(b"", b"z"))))
"""


def test_a_disk_that_is_really_full(tmp_path: Path) -> None:
    """On a file system of 16 MiB of its own."""
    private = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c"]
    mount = f"mount -t tmpfs -o size=16m tmpfs {tmp_path} && exec "
    if shutil.which("unshare") is None or subprocess.run([*private, mount + "true"], capture_output=True).returncode:
        pytest.skip("this machine lets us mount no file system")
    script = dedent(DISK_IS_FULL)
    command = shlex.join([sys.executable, "-c", script, str(tmp_path)])
    reported = subprocess.run([*private, mount + command], capture_output=True, cwd=ROOT, text=True)
    assert reported.returncode == 0, reported.stderr
    full, count = reported.stdout.splitlines()
    assert "delete something" in full
    assert count == "1000"


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        (lmdb.MapFullError, StorageFull),
        (lmdb.DiskError, StorageFull),
        (lmdb.CorruptedError, Corruption),
        (lmdb.PageNotFoundError, Corruption),
        (lmdb.PanicError, Unavailable),
        (lmdb.Error, Unavailable),
    ],
)
def test_errors_of_lmdb_are_translated(theirs: type[lmdb.Error], ours: type[KvError]) -> None:
    error = translated(theirs("what"), "doing")
    assert type(error) is ours
    assert str(error).startswith("doing: what")
    assert error.facts == ({"map_full": True} if theirs is lmdb.MapFullError else {})


def test_a_failed_engine_still_reads(open_engine: Open) -> None:
    engine = open_engine()
    engine.commit(put(a=b"1"))
    engine.refuse_writes("a test said so")
    with pytest.raises(Unavailable, match="a test said so"):
        engine.commit(put(a=b"2"))
    assert engine.get(b"a") == b"1"


def test_the_lock_file_is_in_memory_also_without_os_memfd_create(
    open_engine: Open, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)  # as in the Python of conda-forge
    engine = open_engine()
    engine.commit(put(a=b"1"))
    assert engine.get(b"a") == b"1"
    assert "/memfd:lock.mdb" in Path("/proc/self/maps").read_text()
    assert not (folder / "lock.mdb").is_symlink()


def test_a_disk_that_takes_no_new_name_is_opened(
    open_engine: Open, folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def link_elsewhere(name: Path, target: Path | str) -> None:
        if name.parent == folder:
            raise OSError(ENOSPC, os.strerror(ENOSPC))
        os.symlink(target, name)

    open_engine().commit(put(a=b"1"))
    (memory := tmp_path / "memory").mkdir()
    with monkeypatch.context() as patch:
        patch.setattr("kvstore.storage.lmdb_engine.environment._MEMORY_FOLDER", str(memory))
        patch.setattr(Path, "symlink_to", link_elsewhere)
        open_engine().commit(put(b=b"2"))
    assert not list(memory.iterdir())
    assert open_engine().get_many([b"a", b"b"]) == [b"1", b"2"]


def test_accepted_rows_use_the_pages_that_the_last_commit_freed(open_engine: Open) -> None:
    engine = open_engine(map_bytes_max=8 * MIB, reserve_bytes=2 * MIB, disk_reserve_bytes=0)
    engine.commit(many(70, 100_000, b"old"))
    wipe = DiskBatch(urgent=True)
    wipe.delete_range(b"old", b"ole")
    engine.commit(wipe)
    accepted = many(60, 100_000, b"new")
    accepted.urgent = True
    engine.commit(accepted)
    assert [key for key, _ in engine.scan(b"\0", b"\xff")] == [b"new%06d" % number for number in range(60)]


def test_space_is_allocated_before_it_is_needed(tmp_path: Path) -> None:
    with closing(LmdbEngine.open(tmp_path / "data")) as engine:
        before = engine.file_bytes()
        assert engine.allocate(3 << 20) >= 3 << 20
        allocated = engine.file_bytes()
        assert allocated >= before + (2 << 20)
        assert engine.allocate(1 << 20) >= 3 << 20 and engine.file_bytes() == allocated, "it is there already"


def test_no_more_space_is_allocated_than_the_limit_allows(tmp_path: Path) -> None:
    with closing(LmdbEngine.open(tmp_path / "data", map_bytes_max=1 << 20)) as engine:
        before = engine.file_bytes()
        assert 1 << 19 <= engine.allocate(3 << 20) <= 1 << 20
        assert before + (1 << 19) <= engine.file_bytes() <= before + (1 << 20)


def test_space_that_is_not_wanted_any_more_is_returned(tmp_path: Path) -> None:
    with closing(LmdbEngine.open(tmp_path / "data")) as engine:
        engine.commit(many(20, 100_000))
        engine.allocate(40 << 20)
        assert engine.allocate(10 << 20) >= 40 << 20, "a quarter of it is still wanted"
        assert engine.allocate(1 << 20) >= 1 << 20 and engine.file_bytes() < 10 << 20
    with closing(LmdbEngine.open(tmp_path / "data")) as engine:
        assert len(list(engine.scan(b"\0", b"\xff"))) == 20


def test_no_space_is_returned_while_a_transaction_may_write_there(tmp_path: Path) -> None:
    with closing(LmdbEngine.open(tmp_path / "data")) as engine:
        engine.allocate(40 << 20)
        transaction = engine.begin()
        transaction.apply(many(20, 100_000))
        assert engine.allocate(0) >= 40 << 20
        transaction.commit()
        assert engine.allocate(0) < 1 << 20
        assert len(list(engine.scan(b"\0", b"\xff"))) == 20
