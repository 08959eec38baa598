"""The verbs, grouped by topic. Each module defines COMMANDS, from which the registry is built.

data           data.py, history.py, watch.py, transactions.py, lock.py, crdt.py
conflicts      conflicts.py
files          import_keys.py, export_keys.py
a cluster      inspect.py, top.py, keyspaces.py, maintenance.py, compact.py
real hosts     deploy.py, cert.py
this machine   nodes.py, local.py
the program    meta.py: help, completion, version, shell
"""
