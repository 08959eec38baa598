"""Runs a command of the user for kvstore. Ends all programs it has started when kvstore ends or the time is over.

It is a separate process, because kvstore itself may be stopped or killed: `python -I -S supervisor.py FD WORD...`. It
imports only the standard library and starts in a few milliseconds. FD is a socket. kvstore sends the time until which
the command may run (a line, in seconds of `now`), any number of times. The end of the stream ends the command.
The supervisor responds with the errno if the command cannot be run, or with `late` if its time was over. Its exit
status is that of the command, or 128 plus the number of the signal that ended it.

The command has its own process group, which is in the foreground of the terminal if kvstore was, as in a shell (glibc
manual, "Implementing a Job Control Shell"). Signals sent to the supervisor are forwarded to all process groups of its
programs. Orphans become its children (PR_SET_CHILD_SUBREAPER), so it also finds programs that have left the group.
macOS has no such call: there it misses an orphan that has left the group.
"""

import os
import signal
import sys
import time
from collections import namedtuple
from contextlib import suppress
from math import inf
from select import select
lazy from subprocess import PIPE, Popen

GRACE_S = 5.0
"""Maximum time between SIGTERM and SIGKILL."""
PART_TO_END = 6
"""The last 1/PART_TO_END of the command's time is reserved for ending it."""
POLL_INTERVAL_S = 0.02
SELECT_TIMEOUT_S = 1.0
"""Maximum time in select, because it does not count the time for which the computer sleeps."""
PR_SET_CHILD_SUBREAPER = 36
HAS_PROC = os.path.exists("/proc/self/stat")

ProcessEntry = namedtuple("ProcessEntry", ["state", "parent", "group"])
GONE = ProcessEntry("X", 0, 0)


def forwarded_signals() -> tuple[signal.Signals, ...]:
    """This is a function because the module is also imported on Windows, which lacks two of them."""
    return signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT


def now() -> float:
    """Return the seconds of a clock that all processes share, and that runs on while the computer sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Supervisor:
    def __init__(self, control: int, words: list[str]) -> None:
        self.control = control
        self.words = words
        self.until = self.end_at = inf
        """When the command must be gone, and the earlier time at which it gets SIGTERM."""
        self.code = -signal.SIGKILL
        self.has_ended = False
        self.was_signalled = False
        self.terminated: set[int] = set()
        """Programs that were sent SIGTERM."""
        self.kvstore = os.getppid()
        self.job = os.getpgid(self.kvstore)
        """The process group of kvstore, which a shell stops and continues."""
        self.terminal = _open_terminal()
        self.is_in_foreground = self.had_terminal = self.is_stopped = False

    def run(self) -> int:
        """Run the command to its end and return the exit status."""
        signals = _signals()
        os.set_inheritable(self.control, False)
        defaults = [signal.SIGPIPE, signal.SIGXFSZ]  # Python ignores these signals; the command must not inherit that
        try:
            self.command = os.posix_spawnp(self.words[0], self.words, os.environ, setpgroup=0, setsigdef=defaults)
        except OSError as error:
            os.write(self.control, str(error.errno).encode())
            return 127

        self.resume()
        _release_streams()
        if not self.watch(signals) or self.was_signalled or self.code < 0:
            self.end()

        self.release_terminal()
        if self.code in (-signal.SIGINT, -signal.SIGQUIT) and self.had_terminal:
            _kill_group(self.job, -self.code)  # Ctrl-C must also end the script that runs kvstore
        return self.code if self.code >= 0 else 128 - self.code

    def watch(self, signals: int) -> bool:
        """Wait until the command has ended (True), or its time is over or kvstore has ended (False)."""
        while not self.has_ended:
            left_s = max(self.end_at - now(), 0)
            ready, _, _ = select(
                [self.control, signals], [], [], min(left_s, 0.1 if self.is_stopped else SELECT_TIMEOUT_S)
            )
            if self.control in ready and not self.read_deadline():
                return False
            if now() >= self.end_at:
                os.write(self.control, b"late")
                return False

            if signals in ready:
                for number in os.read(signals, 100):
                    if number != signal.SIGCHLD:
                        self.forward(number)
            self.reap()
            if self.is_stopped and _process(self.kvstore).state != "T":  # `fg` or `bg` has continued kvstore
                self.resume()
        return True

    def read_deadline(self) -> bool:
        """Read until when the command may run. Return False if kvstore has closed the stream or has ended."""
        data = os.read(self.control, 1000)
        if data:
            self.until = float(data.split()[-1])
            self.end_at = self.until - min(GRACE_S, (self.until - now()) / PART_TO_END)
        return bool(data)

    def reap(self) -> None:
        """Collect ended child processes. Record how the command ended, or that it was stopped."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED)
            except ChildProcessError:
                return
            if not pid:
                return
            if pid != self.command:
                continue

            if not os.WIFSTOPPED(status):
                self.code = os.waitstatus_to_exitcode(status)
                self.has_ended = True
            elif os.WSTOPSIG(status) in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
                self.stop(os.WSTOPSIG(status))

    # ── job control ───────────────────────────────────────────────────────────────────────────────────────────────────

    def resume(self) -> None:
        """Continue the command, and give it the terminal if kvstore has it. The command may have stopped by using it
        before.
        """
        self.is_stopped = False
        if self.terminal is not None and os.tcgetpgrp(self.terminal) == self.job:
            _set_foreground(self.terminal, self.command)
            self.is_in_foreground = self.had_terminal = True
        _kill_group(self.command, signal.SIGCONT)

    def release_terminal(self) -> None:
        if self.terminal is not None and self.is_in_foreground:
            _set_foreground(self.terminal, self.job)
            self.is_in_foreground = False

    def stop(self, number: int) -> None:
        """Stop kvstore as well after the terminal has stopped the command (Ctrl-Z), so that its shell takes over."""
        self.release_terminal()
        if self.job == os.getsid(0):
            self.resume()  # there is no shell that could continue it
            return
        _kill_group(self.job, number)
        self.is_stopped = True
        time.sleep(POLL_INTERVAL_S)

    # ── all programs ──────────────────────────────────────────────────────────────────────────────────────────────────

    def programs(self) -> dict[int, int]:
        """Return the running descendants, each with its process group."""
        running = {pid: process for pid, process in _all_processes().items() if process.state not in "ZX"}
        ours = {os.getpid(), *(pid for pid, process in running.items() if process.group == self.command)}
        while children := {pid for pid, process in running.items() if process.parent in ours} - ours:
            ours |= children
        return {pid: running[pid].group for pid in ours if pid != os.getpid()}

    def forward(self, number: int) -> None:
        self.was_signalled = True
        programs = self.programs()
        if number == signal.SIGTERM:
            self.terminated |= programs.keys()
        for group in set(programs.values()):
            _kill_group(group, number)

    def end(self) -> None:
        """Send SIGTERM to each program that has not received it, then SIGKILL. A program that survives SIGKILL waits
        for a device and is left.
        """
        began = now()
        kill_at = min(began + GRACE_S, max(began, (self.end_at + self.until) / 2))
        while (programs := self.programs()) and now() < kill_at + GRACE_S:
            for pid in programs:
                if now() >= kill_at:
                    _kill(pid, signal.SIGKILL)
                elif pid not in self.terminated:
                    _kill(pid, signal.SIGTERM)
                    _kill(pid, signal.SIGCONT)
                    self.terminated.add(pid)
            time.sleep(POLL_INTERVAL_S)
            self.reap()
        self.reap()


def _signals() -> int:
    """Return a pipe that receives a byte for each signal. Signals that kvstore ignores (nohup) stay ignored."""
    read, write = os.pipe()
    os.set_blocking(write, False)
    signal.set_wakeup_fd(write)
    for number in (signal.SIGCHLD, *forwarded_signals()):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    return read


def _release_streams() -> None:
    """Close standard input and output, which belong to the command: programs at the other end then notice when it
    closes them.
    """
    devnull = os.open(os.devnull, os.O_RDWR)
    os.dup2(devnull, 0)
    os.dup2(devnull, 1)


def _open_terminal() -> int | None:
    """Return the controlling terminal, or None."""
    try:
        return os.open("/dev/tty", os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return None


def _set_foreground(terminal: int, group: int) -> None:
    """Set the foreground process group. SIGTTOU is blocked, as it would stop a caller in the background."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
    try:
        os.tcsetpgrp(terminal, group)
    except OSError:  # the group has already ended
        pass
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTTOU])


def _all_processes() -> dict[int, ProcessEntry]:
    if not HAS_PROC:
        return _run_ps("-A")
    return {int(name): _process(int(name)) for name in os.listdir("/proc") if name.isdecimal()}


def _process(pid: int) -> ProcessEntry:
    if not HAS_PROC:
        return _run_ps("-p", str(pid)).get(pid, GONE)
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            state, parent, group = file.read().rpartition(b") ")[2].split()[:3]
    except OSError, ValueError:
        return GONE
    return ProcessEntry(state.decode(), int(parent), int(group))


def _run_ps(*selection: str) -> dict[int, ProcessEntry]:
    """Return the processes that `ps` lists, without itself."""
    time.sleep(POLL_INTERVAL_S)  # the SIGCHLD of each `ps` wakes `watch`, which may call this again
    ps = Popen(["/bin/ps", *selection, "-opid=", "-ostate=", "-oppid=", "-opgid="], stdout=PIPE, text=True)
    output, _ = ps.communicate()
    return {
        int(pid): ProcessEntry(state[0], int(parent), int(group))
        for pid, state, parent, group in map(str.split, output.splitlines())
        if int(pid) != ps.pid
    }


def _kill(pid: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def _kill_group(group: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


if __name__ == "__main__":
    if HAS_PROC:
        import ctypes

        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    sys.exit(Supervisor(int(sys.argv[1]), sys.argv[2:]).run())
