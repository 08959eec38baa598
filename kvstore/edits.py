"""The public name of `kvstore.core.edits`. Type checkers read this file, and programs get that module itself."""

import sys

from kvstore.core.edits import *  # noqa: F403

sys.modules[__name__] = sys.modules["kvstore.core.edits"]
