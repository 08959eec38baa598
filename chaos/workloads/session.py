"""Sessions: reads never go back, whichever node serves them.

Each client writes 1, 2, 3 … under a key that no other client writes, and reads the keys of all clients. Once it has
read a number, or its write was acknowledged, it must not find a smaller one there (read your writes, monotonic reads).
Sometimes it takes over the token of another client, and with it what that client has seen. A write of unknown outcome
is the last one under its key, because it may happen at any time.

    write   input the number
    read    input the smallest number that the session may find, output the number
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from chaos.checkers.excuses import Excused, Reason
from chaos.checkers.verdict import Answer as Judgement
from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome
from chaos.recording import CheckResult
from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.workload import LEADER, LEADERLESS, MULTILEADER, RETRY_INTERVAL_S, TRIES, Workload, WorkloadConfig
from kvstore.client.api.session import AsyncSession
from kvstore.clocks.session_token import UNKNOWN_WRITES
from kvstore.core.errors import KvError

FAILURES_MAX: Final = 3
"""Consecutive failures after which a client puts its session aside until the end, and begins a new one."""
WRITE_SHARE: Final = 0.3
TAKE_OVER_SHARE: Final = 0.05


class User:
    """One client, with its session and its key."""

    def __init__(self, me: RecordingClient) -> None:
        self.name = me.name
        self._keys = 0
        self.begin_session(me)
        self.use_new_key()

    def begin_session(self, me: RecordingClient, like: "User | None" = None) -> None:
        """Begin a session: a new one, which has seen nothing, or one with the token of another client."""
        self.session: AsyncSession[bytes] = me.db.session(None if like is None else like.session.token)
        self.smallest_allowed: dict[str, int] = {} if like is None else dict(like.smallest_allowed)
        """By key: the smallest number that a read may return."""
        self.failures = 0

    def use_new_key(self) -> None:
        self._keys += 1
        self.key = f"user {self.name}.{self._keys}"
        self.number = 0


class Sessions(Workload):
    """Clients with sessions."""

    name = "session"
    about = "reads of a session never go back, whichever node serves them"
    clients = 4

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._users: dict[str, User] = {}
        self._acknowledged: Counter[str] = Counter()
        """By key: the last acknowledged number."""
        self._lost: list[str] = []
        self._refused: dict[tuple[str, str], int] = {}
        """By the token of a session and a key for which it got an error: the smallest number that it may find."""
        self._resumed = 0
        self._stuck: list[str] = []
        self._excused: list[Excused] = []

    async def turn(self, me: RecordingClient) -> None:
        user = self._users.get(me.name) or self._users.setdefault(me.name, User(me))
        if me.rng.random() < TAKE_OVER_SHARE:
            user.begin_session(me, me.rng.choice(list(self._users.values())))
        if me.rng.random() < WRITE_SHARE:
            await self._write(me, user)
        else:
            await self._read(me, user, me.rng.choice(list(self._users.values())).key)

    async def _write(self, me: RecordingClient, user: User) -> None:
        user.number += 1
        key = user.key
        number = user.number
        quorum = {"write": "quorum"} if self.config.mode == LEADERLESS else {}

        async def write() -> CallResult:
            written = await user.session.write(key, b"%d" % number, **quorum)  # type: ignore[arg-type]
            return CallResult(None, written.receipt)

        began = me.calls.now()
        answer = await me.call("write", key, number, self._watched(me, user, key, write()))
        if answer is None:
            user.use_new_key()
            return
        user.smallest_allowed[key] = max(number, user.smallest_allowed.get(key, 0))
        self._acknowledged[key] = number
        # The write was retried, so an earlier attempt may still be executed at another node. With last writer wins, it
        # could then replace a later number under this key.
        if answer.receipt is not None and me.may_exist_twice(key, began, answer.receipt):
            user.use_new_key()

    async def _read(self, me: RecordingClient, user: User, key: str) -> None:
        least = user.smallest_allowed.get(key, 0)

        answer = await me.call("read", key, least, self._watched(me, user, key, _read_number(user.session, key)))
        if answer is None:
            return
        number: Any = answer.output
        if self.config.mode == LEADERLESS:  # a number on a single replica may never be acknowledged
            number = min(number, self._acknowledged[key])
        user.smallest_allowed[key] = max(number, user.smallest_allowed.get(key, 0))

    async def _watched(self, me: RecordingClient, user: User, key: str, request: Any) -> CallResult:
        """Send a request of a session. If no replica seems to have what the session has seen, begin a new one."""
        try:
            answer: CallResult = await request
        except KvError as error:
            user.failures += 1
            is_lost = str(error) == UNKNOWN_WRITES
            if is_lost and self.config.mode == LEADER:
                self._lost.append(f"no node has what {me.name} has seen")
            if is_lost or (user.failures >= FAILURES_MAX and self.config.mode == MULTILEADER):
                self._refused[user.session.token, key] = user.smallest_allowed.get(key, 0)
                # An excuse is counted in the verdict, but does not fail it. `finish` reads with this session again.
                self._excused.append(Excused(Reason.SESSION_REFUSED, f"{me.name} at {me.calls.now():.3f} s"))
                user.begin_session(me)
            raise
        user.failures = 0
        return answer

    async def finish(self, me: RecordingClient) -> None:
        """Read with each session that is in use or was put aside: after the healing all must be served."""
        in_use = {
            (user.session.token, user.key): user.smallest_allowed.get(user.key, 0) for user in self._users.values()
        }
        for (token, key), least in (self._refused | in_use).items():
            self._resumed += 1
            for _ in range(TRIES):
                if await me.call("read", key, least, _read_number(me.db.session(token), key)) is not None:
                    break
                await asyncio.sleep(RETRY_INTERVAL_S)
            else:
                self._stuck.append(f"the session {token} cannot read {key!r} after the healing")
                return

    def check_history(self, history: Sequence[Operation], out_of_time: Callable[[], bool]) -> Iterable[CheckResult]:
        reads: list[Any] = [each for each in history if each.kind == "read" and each.outcome is Outcome.OK]
        if not reads:
            yield CheckResult(check="sessions read", verdict=Verdict(Judgement.UNKNOWN, ("nothing was read",)))
        back = tuple(f"{read}: too small" for read in reads if read.output < read.input)
        checked = Checked(len(reads), "read")
        yield CheckResult(check="sessions do not go back", verdict=verdict_of(back, checked=checked))
        if self.config.mode == LEADER:  # in the other modes, the only replica that had a write may be lost
            yield CheckResult(check="sessions lose no writes", verdict=verdict_of(tuple(self._lost), checked=checked))

        served = verdict_of(tuple(self._stuck), self._excused, checked=Checked(self._resumed, "session"))
        yield CheckResult(check="sessions are served in the end", verdict=served)


async def _read_number(session: AsyncSession[bytes], key: str) -> CallResult:
    record = await session.read(key)
    return CallResult(max((int(each.value) for each in record.siblings), default=0), record.receipt)
