"""The recorded cost of one call of each load."""

import json
import sys
from pathlib import Path

FILE = Path(__file__).with_name("recorded.json")
GROWTH_MAX = 0.05
BYTECODES = f"bytecodes of Python {sys.version_info.major}.{sys.version_info.minor}"
"""Each minor version compiles to other bytecodes, so another one compares only the other figures."""


def figures_of(counts, calls):
    figures = {
        BYTECODES: round(counts.bytecodes.total() / calls),
        "calls": round(counts.calls / calls),
        "requests": round(counts.requests / calls, 1),
        "steps": round(counts.steps / calls, 1),
        "frames": round(counts.frames / calls, 1),
    }
    if counts.page_bytes:
        figures["bytes of pages"] = round(counts.page_bytes / calls)
    return figures


def exceeded(figures, recorded):
    """Return the names of the figures that have grown too much."""
    return [name for name in figures if name in recorded and figures[name] > recorded[name] * (1 + GROWTH_MAX)]


def read():
    return json.loads(FILE.read_text())


def write(figures_by_load):
    lines = (f"  {json.dumps(load)}: {json.dumps(figures)}" for load, figures in figures_by_load.items())
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")
