"""Where the histories and test vectors of other projects are; docs/internals/testing.md names their sources."""

import os
from pathlib import Path

OUTSIDE_DATA = Path(os.environ.get("KVSTORE_TEST_DATA") or "/nonexistent/KVSTORE_TEST_DATA").absolute()
"""A constant and not a pytest fixture, because the files decide which cases are collected."""
