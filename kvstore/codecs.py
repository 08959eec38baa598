"""The public name of `kvstore.client.values.codecs`. Type checkers read this file, and programs get that one."""

import sys

from kvstore.client.values.codecs import *  # noqa: F403

sys.modules[__name__] = sys.modules["kvstore.client.values.codecs"]
