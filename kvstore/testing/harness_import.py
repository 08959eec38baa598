"""Imports our top-level package `chaos`, whose name an application may use, too, for example for `tests/chaos`."""

import sys
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Final

_ROOT: Final = Path(__file__).parents[2]
_SEARCH: Final = "chaos.application.search"


@cache
def import_harness() -> ModuleType:
    """Return the module that runs seeded tests. An application's `chaos` keeps its name."""
    if _file_of_chaos() == str(_ROOT / "chaos" / "__init__.py"):
        return import_module(_SEARCH)

    theirs = _remove_chaos()
    package = sys.modules["chaos"] = ModuleType("chaos")
    package.__path__ = [str(_ROOT / "chaos")]
    try:
        return import_module(_SEARCH)  # it imports all that it needs at once
    finally:
        _remove_chaos()
        sys.modules.update(theirs)


def _file_of_chaos() -> str | None:
    if "chaos" in sys.modules:
        return getattr(sys.modules["chaos"], "__file__", None)
    return getattr(find_spec("chaos"), "origin", None)


def _remove_chaos() -> dict[str, ModuleType]:
    return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == "chaos"}
