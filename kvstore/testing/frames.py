"""Tells the code of an application from that of kvstore, the standard library and the test runner."""

import sys
from collections.abc import Iterable, Mapping
from os import sep
from pathlib import Path
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

_OUR_FOLDERS: Final = tuple(f"{Path(__file__).parents[2] / package}{sep}" for package in ("kvstore", "chaos"))
_TEST_RUNNER: Final = frozenset(
    {"_pytest", "pytest", "pluggy", "xdist", "execnet", "coverage", "hypothesis", "__main__"}
)
_INSTALLED: Final = ("site-packages", "dist-packages")


def is_ours(module: Mapping[str, Any]) -> bool:
    """Judge the globals of a module by its file, because an application may have a package named `chaos`, too."""
    return str(module.get("__file__")).startswith(_OUR_FOLDERS)


def is_tool(module: Mapping[str, Any]) -> bool:
    """Return whether a module belongs to kvstore, or to pytest and its plugins."""
    package = package_of(module)
    return package in _TEST_RUNNER or package.startswith("pytest_") or is_ours(module)


def is_application(module: Mapping[str, Any]) -> bool:
    """Return whether a module belongs to the application, its tests, or a library that it has installed."""
    return package_of(module) not in sys.stdlib_module_names and not is_tool(module)


def is_installed(frame: FrameType) -> bool:
    return any(folder in frame.f_code.co_filename for folder in _INSTALLED)


def package_of(module: Mapping[str, Any]) -> str:
    return str(module.get("__name__")).partition(".")[0]


def stack_of(frame: FrameType | None) -> list[FrameType]:
    """Return a frame and its callers."""
    return [each for each, _ in walk_stack(frame)] if frame else []


def application_line(frames: Iterable[FrameType]) -> str:
    """Describe the first frame of the application itself, or else of one of its libraries; nothing without either."""
    candidates = [frame for frame in frames if is_application(frame.f_globals)]
    candidates.sort(key=is_installed)
    return describe_frame(candidates[0]) if candidates else ""


def describe_frame(frame: FrameType) -> str:
    return f"{frame.f_code.co_name} at {frame.f_code.co_filename}:{frame.f_lineno}"
