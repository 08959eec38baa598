"""Determinism guard: during a simulation, real clocks, unseeded randomness, threads and sockets raise an exception."""

import logging
import os
import random
import socket
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType, SimpleNamespace
from typing import Any, NoReturn

FORBIDDEN: tuple[tuple[ModuleType | type, str], ...] = (
    *((time, name) for name in ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "sleep")),
    *((random, name) for name in ("random", "randrange", "randint", "choice", "choices", "shuffle", "sample", "seed")),
    *((random, name) for name in ("uniform", "getrandbits", "expovariate", "gauss")),
    (os, "urandom"),
    (os, "getrandom"),
    (uuid, "uuid1"),
    (uuid, "uuid4"),
    (threading.Thread, "start"),
    (socket, "socket"),
)


class NondeterministicCall(RuntimeError):
    """Code in a simulation used a source of nondeterminism: the run could not be repeated."""


def _forbidden(name: str) -> Callable[..., NoReturn]:
    def refuse(*args: Any, **kwargs: Any) -> NoReturn:
        raise NondeterministicCall(f"{name} is forbidden in a simulation: pass the time and a random generator")

    return refuse


@contextmanager
def forbid_nondeterminism() -> Iterator[None]:
    """Forbid real time, unseeded randomness, new threads and sockets inside the block."""
    # Clients may log warnings. The time in a log record has no effect on the run.
    clock_for_logs = vars(logging)["time"]
    vars(logging)["time"] = SimpleNamespace(**vars(clock_for_logs))

    kept = [(owner, name, getattr(owner, name)) for owner, name in FORBIDDEN]
    for owner, name, _ in kept:
        setattr(owner, name, _forbidden(f"{owner.__name__}.{name}"))
    try:
        yield
    finally:
        vars(logging)["time"] = clock_for_logs
        for owner, name, thing in kept:
            setattr(owner, name, thing)
