"""The public name of `kvstore.data_model.edits`. Type checkers read this file, and programs get that module itself."""

import sys

from kvstore.data_model.edits import *  # noqa: F403

sys.modules[__name__] = sys.modules["kvstore.data_model.edits"]
