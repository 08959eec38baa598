"""lock: runs a command while holding a distributed lock."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from signal import SIG_IGN, getsignal, signal
from typing import TYPE_CHECKING

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.programs import Program
from kvstore.cli.registry import CliCommand, Example, Parsed
from kvstore.cli.results import CliResult
from kvstore.core.errors import KvError, LockLost
from kvstore.system import require_posix
from kvstore.system.supervisor import forwarded_signals, now

if TYPE_CHECKING:
    from kvstore.client.sync.lock import Lock

TTL_S = 30.0
RENEWALS_PER_TTL = 3
"""The lock is renewed after 1/TRIES of its ttl, and a renewal may take as long, so one may fail."""
NOT_FOUND = 127


def lock(context: Context, parsed: Parsed) -> CliResult:
    require_posix("running a command under a lock")
    ttl_s = parsed.seconds("ttl")
    if ttl_s is None:
        ttl_s = TTL_S
    started = now()
    with context.db.lock(context.key(parsed.word("name")), ttl_s) as held:
        context.terminal.flush()
        until = started + ttl_s
        if (
            now() > started + ttl_s / RENEWALS_PER_TTL
        ):  # acquiring took long, so the lock may end soon after `until`: renew it now
            until = _renewed(held, ttl_s)
        return CliResult(exit_code=_run(held, [str(word) for word in parsed.words("command")], ttl_s, until))


def _run(held: "Lock", words: Sequence[str], ttl_s: float, until: float) -> int:
    """Run the command and return its exit code. If the lock is lost, end the command and raise LockLost.

    `until` is the time to which the lock is certainly held, by a clock shared with the supervisor.
    """
    environment = os.environ | {"KVSTORE_FENCE": str(held.fence)}
    why: KvError | None = None
    with Program(words, environment, until) as running, _signals_for(running):
        while True:
            try:
                code = running.wait(max(until - now() - ttl_s * (1 - 1 / RENEWALS_PER_TTL), ttl_s / 100))
            except TimeoutError:
                raise _lock_lost(why or LockLost("it was not renewed in time")) from why
            except OSError as error:
                raise CommandRefused(f"{words[0]} cannot be run: {error.strerror}", exit_code=NOT_FOUND) from error
            if code is not None:
                return code
            try:
                until = _renewed(held, ttl_s)
                running.extend_deadline(until)
            except LockLost as error:
                raise _lock_lost(error) from error
            except KvError as error:  # may be temporary; there is time for another attempt
                why = error


def _renewed(held: "Lock", ttl_s: float) -> float:
    """Renew the lock and return the time to which it is certainly held."""
    started = now()
    held.renew(timeout=ttl_s / RENEWALS_PER_TTL)
    return started + ttl_s


def _lock_lost(error: KvError) -> LockLost:
    return LockLost(f"the lock was lost, so the command was ended: {error}", **error.facts)


@contextmanager
def _signals_for(running: Program) -> Iterator[None]:
    """Forward signals that would end this process to the command. The lock is held until the command has ended."""
    handled = [number for number in forwarded_signals() if getsignal(number) is not SIG_IGN]
    before = {number: signal(number, lambda sent, _: running.process.send_signal(sent)) for number in handled}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal(number, handler)


COMMANDS = (
    CliCommand(
        ("lock",),
        "run a command while holding a lock",
        lock,
        section="data",
        arguments=(
            Argument(
                "name",
                ArgumentType.KEY,
                metavar="NAME",
                help="name of the lock: a key that exists while the lock is held",
            ),
            Argument("command", many=True, metavar="COMMAND", help="a program on this machine and its arguments"),
        ),
        options=(
            Option(
                "ttl",
                kind=ArgumentType.DURATION,
                help="time after which the lock of a crashed holder expires (default 30s)",
            ),
        ),
        examples=(
            Example("lock backup -- ./backup.sh --all"),
            Example("lock backup --timeout 1h -- ./backup.sh", "waits up to an hour for the lock"),
        ),
        about=(
            "The lock is renewed while the command runs. If renewing fails, the command and all programs it has\n"
            "started are ended before another client can get the lock, and the exit code is 4. They are also ended\n"
            "if kvstore is killed. SIGTERM, SIGINT, SIGHUP and SIGQUIT are forwarded to all of them. Background\n"
            "programs that are still running when the command ends by itself continue without the lock. The\n"
            "environment variable KVSTORE_FENCE is a fencing token: a number larger than that of every earlier\n"
            "holder. Storage that remembers the largest number can reject writes of a holder that has lost the\n"
            "lock.\n"
            "The exit code is that of the command, or 4 if another client holds the lock until --timeout (default\n"
            "5s)."
        ),
    ),
)
