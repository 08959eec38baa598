"""A node's log goes to stderr, and to the right file if that is one."""

import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
ROTATED_FROM_OUTSIDE = """
import logging, os, sys
from kvstore.node.config import LogConfig
from kvstore.server.monitoring.logs import reopen_logs, set_up_logs

set_up_logs(LogConfig(), "n1")
logging.getLogger("kvstore").info("before")
if len(sys.argv) > 1:
    os.rename(sys.argv[1], sys.argv[1] + ".old")
    logging.getLogger("kvstore").info("between")
reopen_logs()
logging.getLogger("kvstore").info("after")
os.write(2, b"native\\n")
print("printed")
"""
MANY_LINES = """
import logging
from kvstore.node.config import LogConfig
from kvstore.server.monitoring.logs import set_up_logs

set_up_logs(LogConfig(), "n1")
for number in range(1000):
    logging.getLogger("kvstore").info("line %03d", number)
"""


def run(script: str, log: Path, *words: str, **environment: str) -> None:
    command = [sys.executable, "-c", script, *words]
    with log.open("a") as file:
        subprocess.run(command, stdout=file, stderr=file, cwd=ROOT, check=True, env={**os.environ, **environment})


def test_a_renamed_log_file_is_left_when_it_is_opened_again(tmp_path: Path) -> None:
    log = tmp_path / "node.log"
    run(ROTATED_FROM_OUTSIDE, log, str(log))
    old, new = ((tmp_path / name).read_text().splitlines() for name in ("node.log.old", "node.log"))
    assert [line.split()[-1] for line in old] == ["before", "between"]
    assert "opened again" in new[0]
    assert [line.split()[-1] for line in new[1:]] == ["after", "native", "printed"]


def test_without_a_file_opening_again_changes_nothing() -> None:
    done = subprocess.run([sys.executable, "-c", ROTATED_FROM_OUTSIDE], capture_output=True, text=True, cwd=ROOT)
    lines = done.stderr.splitlines()
    assert (done.returncode, done.stdout) == (0, "printed\n")
    assert [line.split()[-1] for line in lines] == ["before", "open", "after", "native"]


def test_a_log_file_is_bounded_if_configured(tmp_path: Path) -> None:
    run(MANY_LINES, tmp_path / "node.log", KVSTORE_LOG_BYTES_MAX="10000")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["node.log", "node.log.1"]
    before, now = ((tmp_path / name).read_text() for name in ("node.log.1", "node.log"))
    assert 10_000 <= len(before) < 10_200 and len(now) < 10_000
    numbers = [int(line.split()[-1]) for line in (before + now).splitlines()]
    assert numbers == list(range(numbers[0], 1000)), "the end is there without a gap"


def test_a_log_file_that_others_rotate_is_left_alone(tmp_path: Path) -> None:
    run(MANY_LINES, tmp_path / "node.log", KVSTORE_LOG_BYTES_MAX="")
    assert len((tmp_path / "node.log").read_text().splitlines()) == 1000


def test_a_pipe_that_is_not_read_does_not_block_and_the_dropped_lines_are_counted() -> None:
    script = (
        MANY_LINES.replace("1000", "10_000") + 'print(flush=True); input(); logging.getLogger("kvstore").info("last")'
    )
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", script], cwd=ROOT, bufsize=0, **pipes) as process:
        assert select.select([process.stdout], [], [], 60)[0], "it blocks"
        kept = process.stderr.read(1 << 20).count(b"\n")
        _, rest = process.communicate(b"\n", timeout=60)
    assert b"%d lines were dropped" % (10_000 - kept) in rest and b"last" in rest


def test_a_line_that_is_cut_off_ends_before_the_next_one() -> None:
    script = MANY_LINES.replace("1000", "0") + 'log = logging.getLogger("kvstore"); log.error("x" * 2_000_000); '
    script += 'print(flush=True); input(); log.info("last")'
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", script], cwd=ROOT, bufsize=0, **pipes) as process:
        assert select.select([process.stdout], [], [], 60)[0], "it blocks"
        assert process.stderr.read(1 << 21).endswith(b"xxx")
        _, rest = process.communicate(b"\n", timeout=60)
    assert rest.startswith(b"\n") and rest.count(b"\n") == 3


@pytest.mark.parametrize("logger", ["kvstore", "asyncio"])
def test_long_lines_do_not_block_either(logger) -> None:
    script = MANY_LINES + f'for _ in range(50): logging.getLogger("{logger}").error("x" * 9_000)'
    with subprocess.Popen(
        [sys.executable, "-c", script.replace("1000", "0")], cwd=ROOT, stderr=subprocess.PIPE
    ) as process:
        assert process.wait(60) == 0
        assert process.stderr.readline().endswith(b" " + b"x" * 9_000 + b"\n")


FILE_BECOMES_FULL = """
import logging, resource, sys
from kvstore.node.config import LogConfig
from kvstore.server.monitoring.logs import set_up_logs

set_up_logs(LogConfig(), "n1")
before = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (10, before[1]))
for number in range(3):
    logging.getLogger("kvstore").info("line %d", number)
if "freed" in sys.argv:
    resource.setrlimit(resource.RLIMIT_FSIZE, before)
    logging.getLogger("kvstore").info("last")
"""


def test_lines_that_the_disk_does_not_take_are_counted(tmp_path: Path) -> None:
    run(FILE_BECOMES_FULL, tmp_path / "node.log", "freed")
    cut, notice, last = (tmp_path / "node.log").read_text().splitlines()
    assert len(cut) == 10 and last.endswith(" last")
    assert notice.endswith(" 3 lines were dropped, because stderr could not be written: File too large")


def test_a_full_log_file_does_not_change_the_exit_status(tmp_path: Path) -> None:
    run(FILE_BECOMES_FULL, tmp_path / "node.log", PYTHONUNBUFFERED="")
