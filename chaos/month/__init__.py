"""A simulated month: one cluster has light load and occasional faults, and nothing in it may keep growing.

load.py      the calls of an application that leaves no data behind
census.py    measures the disks, and the memory of nodes and clients
growth.py    finds the figures that keep growing
run.py       one seed: rounds of load and faults, and the time that is skipped between them
command.py   `kvstore chaos month`
"""
