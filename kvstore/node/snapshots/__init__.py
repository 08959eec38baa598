"""Snapshots: the copies of a state that a Raft leader sends to followers which its log cannot bring up to date.

store.py      the snapshots that a node is sending; start here
rolling.py    reads a state that changes while it is sent
history.py    the latest writes, which follow the state so that watches can continue
parts.py      the format of the parts
throttle.py   how fast parts are sent, and how large they are
receiver.py   stores the parts at the follower, and installs the state
"""
