"""The public name of `kvstore.client.codecs`. Type checkers read this file, and programs get that module itself."""

import sys

from kvstore.client.codecs import *  # noqa: F403

sys.modules[__name__] = sys.modules["kvstore.client.codecs"]
