"""Spaces as Apache Arrow record batches, for engines such as DuckDB, Polars and Dask.

columns.py     derives columns from a codec or from the values, and converts values to them
source.py      `ArrowSource`, the result of `to_arrow`
writing.py     `write_arrow`
portable.py    lets other processes open a space
"""
