"""Imports the libraries that only some features need, such as numpy and pyarrow."""

from importlib import import_module
from typing import Any

from kvstore.core.errors import InvalidRequest

_PACKAGES = {"dask": "'dask[dataframe]'"}
"""What pip must install for a module, if that is not its name. Never an extra of kvstore: PyPI has another project of
this name.
"""


def require(module: str) -> Any:
    """Import a module of such a library. Raises InvalidRequest if it is not installed."""
    try:
        return import_module(module)
    except ImportError as error:
        name = module.partition(".")[0]
        raise InvalidRequest(f"this needs {module} ({error}): pip install {_PACKAGES.get(name, name)}") from None
