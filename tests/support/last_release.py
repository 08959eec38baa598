"""The pages of the last release, and the intended breaks of what they promise (`tests/upgrade/data/removed.toml`)."""

import atexit
from contextlib import ExitStack
from functools import cache

import msgspec
import pytest

from chaos.mixed_versions.revisions import LAST_RELEASE, ROOT, checkout
from kvstore.core.errors import ConfigError

REMOVED = "tests/upgrade/data/removed.toml"
_FOLDERS = ExitStack()
atexit.register(_FOLDERS.close)


class BrokenExample(msgspec.Struct, forbid_unknown_fields=True):
    page: str
    line: int
    error: str
    """The words of its error that state the upgrade step."""


class Break(msgspec.Struct, forbid_unknown_fields=True):
    gain: str
    names: list[str] = []
    examples: list[BrokenExample] = []


BREAKS = msgspec.convert(msgspec.toml.decode((ROOT / REMOVED).read_bytes()).get("breaks", []), list[Break])


@cache
def released(path):
    """Return a file or folder of the repository as the last release has it. Skip the test if git lacks that commit."""
    try:
        return _FOLDERS.enter_context(checkout(LAST_RELEASE, path)) / path
    except ConfigError as error:
        pytest.skip(str(error))


def todays_and_released(path):
    """Return a fixture with the text of a page: today's, and in a heavy test that of the last release."""

    @pytest.fixture(params=["today", pytest.param("released", marks=pytest.mark.heavy)])
    def page(request):
        return (ROOT / path if request.param == "today" else released(path)).read_text(encoding="utf-8")

    return page


def upgrade_steps(page):
    """Return what the broken examples of a released page must print, by their lines."""
    return {example.line: example.error for each in BREAKS for example in each.examples if example.page == page}
