"""Keeps gRPC's core from installing its fork handlers, which crash children of a process with an asyncio channel.

The core reads the setting when it starts. That holds for the whole process, so only nodes and commands may use this.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

SETTING: Final = "GRPC_ENABLE_FORK_SUPPORT"


@contextmanager
def without_fork_handlers() -> Iterator[None]:
    """Prevent gRPC's core from installing fork handlers if it starts in this block."""
    is_set = SETTING in os.environ
    os.environ.setdefault(SETTING, "0")
    try:
        yield
    finally:
        if not is_set:
            os.environ.pop(SETTING, None)
