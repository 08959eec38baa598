"""Finds out why two runs of one case differ, by noting what the application uses that no seed decides."""

import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random, SystemRandom
from types import FrameType
from typing import Any, Final

from pytest import MonkeyPatch

from chaos.simulation.determinism_guard import FORBIDDEN
from kvstore.testing.frames import is_tool, package_of

_LIBRARIES: Final = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))
_HARMLESS_CALLERS: Final = frozenset({"logging", "importlib"})
ADVICE: Final = (
    "Replace threads by kv_sim.concurrently or a ThreadPoolExecutor, and other random sources by `uuid4` or the "
    "functions of the module `random`, which are seeded. Create all state in the test or in fixtures of function scope."
)


@contextmanager
def noting_causes() -> Iterator[dict[str, str]]:
    """Yield the real threads and random sources that the block uses, by the line of the application."""
    causes: dict[str, str] = {}

    def noting(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            is_seeded = name == "Random.seed" and arguments[1:2] not in ((), (None,))
            if not is_seeded and (line := _application_line(sys._getframe(1))):
                causes.setdefault(line, "a thread" if name == "Thread.start" else name)
            return function(*arguments, **options)

        return call

    with MonkeyPatch.context() as patch:
        for owner, name in (*FORBIDDEN, (Random, "seed"), (SystemRandom, "getrandbits"), (SystemRandom, "randbytes")):
            # The harness controls `random`, `time` and `uuid4`. A socket is a class, which a function cannot replace.
            if owner.__name__ not in ("random", "time", "socket") and name != "uuid4" and hasattr(owner, name):
                patch.setattr(owner, name, noting(f"{owner.__name__}.{name}", getattr(owner, name)))
        yield causes


def _application_line(frame: FrameType | None) -> str:
    while frame is not None:
        file = frame.f_code.co_filename
        if package_of(frame.f_globals) in _HARMLESS_CALLERS or is_tool(frame.f_globals):
            return ""
        if not file.startswith((*_LIBRARIES, "<")):
            return f"{Path(file).name}:{frame.f_lineno}"
        frame = frame.f_back
    return ""
