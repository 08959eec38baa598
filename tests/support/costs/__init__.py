"""Counts what a call costs in a simulated cluster, so that CI notices a slower version without timing anything.

loads.py       the calls that are counted
features.py    the requests of the rows of `bench/features`
counting.py    counts bytecodes, calls, requests, steps and frames
lmdb_disk.py   real LMDB files under the simulator
records.py     compares the counts with `recorded.json`
"""
