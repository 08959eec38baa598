"""Counts the bytecodes and calls that client, nodes and engines execute, and the requests, steps, frames and pages."""

import gc
import sys
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import patch

import kvstore
from kvstore.node.node import Node
from kvstore.node.step.effects import ClientRequest
from kvstore.node.step.requests import PageFound, RingRequest, StatusRequest, WriteRequest

PACKAGE = f"{Path(kvstore.__file__).parent}/"
SIMULATOR = ("sim/", "testing/", "faults/", "storage/memory_engine.py")
MACHINE_DEPENDENT = ("system/", "storage/lmdb_engine/file_space.py")
"""What these do depends on the file system. Libraries are not counted either, because their versions differ."""


@dataclass
class Counts:
    bytecodes: Counter = field(default_factory=Counter)
    """By function."""
    calls: int = 0
    """Of Python functions. Resuming a generator counts as one."""
    requests: int = 0
    commits: int = 0
    """The requests that write. Each is at most one commit."""
    polls: int = 0
    """The requests for the state of the cluster, which a client repeats while it waits for a change."""
    steps: int = 0
    frames: int = 0
    page_bytes: int = 0


def count(work):
    """Run a function, and return its `Counts`."""
    with counting_steps() as counts:
        _count_bytecodes(work, counts)
    return counts


@contextmanager
def counting_steps():
    """Yield the `Counts` of all nodes in this process, without bytecodes."""
    counts = Counts()
    step = Node.step

    def counted_step(node, now, events):
        effects = step(node, now, events)
        requests = [event.request for event in events if type(event) is ClientRequest]
        counts.requests += len(requests)
        counts.commits += sum(type(request) is WriteRequest for request in requests)
        counts.polls += sum(type(request) in (RingRequest, StatusRequest) for request in requests)
        counts.steps += 1
        counts.frames += len(effects.send)
        counts.page_bytes += sum(len(answer.rows) for _, answer in effects.replies if isinstance(answer, PageFound))
        return effects

    with patch.object(Node, "step", counted_step):
        yield counts


def _count_bytecodes(work, counts):
    tracers = {}
    totals = []

    def tracer_for(code):
        path = code.co_filename.removeprefix(PACKAGE)
        if path == code.co_filename or path.startswith(SIMULATOR + MACHINE_DEPENDENT):
            return None
        executed = 0

        def on_opcode(frame, event, argument):
            nonlocal executed
            executed += 1

        totals.append(lambda: {f"{path}:{code.co_qualname}": executed})
        return on_opcode

    def on_call(frame, event, argument):
        code = frame.f_code
        function = (code.co_filename, code.co_qualname)
        if function not in tracers:
            tracers[function] = tracer_for(code)
        counts.calls += tracers[function] is not None
        frame.f_trace = tracers[function]  # or Python would report no opcodes of a function's first call
        frame.f_trace_lines = False
        frame.f_trace_opcodes = True
        return tracers[function]

    gc.disable()  # or it would close the generators of earlier work
    sys.settrace(on_call)
    try:
        work()
    finally:
        sys.settrace(None)
        gc.enable()

    for total in totals:
        counts.bytecodes.update(total())
