"""Spaces as Apache Arrow record batches, for engines such as DuckDB, Polars and Dask.

partitions.py  fixes an instant, and reads partitions as of it from any replica; needs no engine
snapshots.py   reads keyspaces at one instant for longer than the history lasts, for exports; needs no engine
changed_keys.py  follows their feeds for that, and `copied_rows.py` keeps their rows in a temporary file
columns.py     derives columns from a codec or from the values, and converts values to them
source.py      `ArrowSource`, the result of `to_arrow`
writing.py     `write_arrow`
portable.py    lets other processes open a space
"""
