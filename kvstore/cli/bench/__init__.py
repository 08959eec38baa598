"""`kvstore bench`, which measures a cluster with the load generator of `kvstore.benchmark`.

commands.py  the definition of the command, and the checks of its arguments
run.py       creates the keyspace, runs the workloads, shows their progress, and removes the keyspace
report.py    the table of results
"""
