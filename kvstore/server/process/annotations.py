"""Frees the annotations of a node's functions.

Since Python 3.14 each annotated function keeps another function that computes its annotations: 5 MB in a node, which
never reads them. The interpreter reuses freed memory but does not return it, so the code is loaded in stages.
"""

import gc
import sys
from importlib import import_module
from types import FunctionType

STAGES = ("kvstore.node.node", "kvstore.server.runtime", "kvstore.server.main")
"""Each one is loaded into the memory that the previous one has freed."""


def load_without_annotations() -> None:
    """Import the code of a node, and drop the annotations of all functions in the process.

    For a process that only runs a node. Code that reads its annotations, as the HTTP API does, must be imported later.
    """
    for module in STAGES if sys.version_info >= (3, 14) else ():
        import_module(module)
        for each in gc.get_objects():
            if type(each) is FunctionType:
                setattr(each, "__annotate__", None)  # noqa: B010 (unknown to the types of older versions)
