"""Spaces as Apache Arrow record batches, for engines such as DuckDB, Polars and Dask.

partitions.py  fixes an instant, and reads partitions as of it from any replica; needs no engine
columns.py     derives columns from a codec or from the values, and converts values to them
source.py      `ArrowSource`, the result of `to_arrow`
writing.py     `write_arrow`
portable.py    lets other processes open a space
"""

from importlib import import_module
from typing import Any

from kvstore.core.errors import InvalidRequest

_PACKAGES = {"dask": "'dask[dataframe]'"}
"""What pip must install for a module, if that is not its name. Never an extra of kvstore: PyPI has another project of
this name.
"""


def require(module: str) -> Any:
    """Import a module of an engine. Raises InvalidRequest if it is not installed."""
    try:
        return import_module(module)
    except ImportError as error:
        name = module.partition(".")[0]
        raise InvalidRequest(f"this needs {module} ({error}): pip install {_PACKAGES.get(name, name)}") from None
