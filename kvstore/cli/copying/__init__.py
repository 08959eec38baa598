"""`keyspace copy`: makes one keyspace equal to another, and keeps it so.

`commands.py` checks the two keyspaces and shows the progress. `copier.py` finds the keys that differ, and `writer.py`
gives them the values of the source. `indexes.py` carries the indexes of documents to a mode that stores them otherwise.
`replacing.py` then gives the target the name of the source.
"""
