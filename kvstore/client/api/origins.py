"""Where the application has created each client, so that the pytest fixtures can redirect it, or name it in an error.

pytest imports an application before any fixture runs. So the fixtures cannot find its clients by watching constructors.
"""

import sys
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from kvstore.client.arguments.config import ParsedUrl
from kvstore.client.rpc.runtime import ClientRuntime


class Origin(NamedTuple):
    target: ParsedUrl
    file: str
    line: int
    function: str


ORIGINS: Final = WeakKeyDictionary[ClientRuntime, Origin]()
"""All clients of this process that use the network."""
_CONSTRUCTING_MODULES: Final = ("kvstore.client.", "kvstore.testing.redirection")


def record_origin(runtime: ClientRuntime, target: ParsedUrl) -> None:
    frame = sys._getframe(1)  # noqa: SLF001
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith(_CONSTRUCTING_MODULES):
        frame = frame.f_back
    ORIGINS[runtime] = Origin(target, frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name)
