"""Keeps pytest from rewriting the assertions of the product.

pytest rewrites every module of a distribution that has a plugin, as kvstore does. That compiles the package a second
time in a new checkout, and each released package that a test loads. Real nodes run the plain code, too.
"""

import sys
from importlib.machinery import PathFinder


class PlainKvstoreFinder:
    @staticmethod
    def find_spec(name, path=None, target=None):
        if name.partition(".")[0] != "kvstore":
            return None
        return PathFinder.find_spec(name, path, target)


def import_kvstore_plainly():
    sys.meta_path.insert(0, PlainKvstoreFinder)
