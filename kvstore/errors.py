"""The public name of `kvstore.core.errors`. Type checkers read this file, and programs get that module itself."""

import sys

from kvstore.core.errors import *  # noqa: F403

sys.modules[__name__] = sys.modules["kvstore.core.errors"]
