"""Finds values that only a garbage collection would free."""

import gc
import sys
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

VALUE = b"v" * 500_000


@contextmanager
def no_values_in_cycles() -> Iterator[None]:
    """Fail if the block leaves reference cycles with as many bytes as `VALUE` has."""
    interval_s = sys.getswitchinterval()
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        yield
        sys.setswitchinterval(60)  # other threads must not free anything between the two readings
        time.sleep(0.01)
        before, _ = tracemalloc.get_traced_memory()
        gc.collect()
        freed = before - tracemalloc.get_traced_memory()[0]
    finally:
        sys.setswitchinterval(interval_s)
        tracemalloc.stop()
        gc.enable()
    assert freed < len(VALUE), f"reference cycles kept {freed} bytes"


def instances_of(*kinds: type) -> int:
    """Count the objects of these classes, also those that only a garbage collection would free."""
    return sum(issubclass(type(each), kinds) for each in gc.get_objects())
