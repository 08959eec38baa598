"""The verbs, grouped by topic. Each module defines COMMANDS, from which the registry is built.

data           data.py, history.py, watch.py, transactions.py, lock.py, crdt.py
conflicts      siblings.py, conflicts.py, merge_functions.py
files          import_keys.py, export_keys.py
a cluster      inspect.py, top.py, keyspaces.py, maintenance.py, offline_leaders.py, format_level.py
this machine   nodes.py, local.py
the program    meta.py: help, completion, version, shell
"""
