"""`kvstore demo`: faults on five real nodes while clients use all three modes, with one verdict at the end.

command.py   starts the cluster, and prints the verdict
script.py    the order of the faults, and the checks
showcase.py  a transaction, siblings and a read repair, step by step
names.py     a workload that imports the names of characters
"""
