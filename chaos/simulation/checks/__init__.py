"""Checks that look inside the simulated nodes. Those of the clients' histories are in `chaos/checkers`.

*oracle.py        the committed log of each group, and the state that it must produce
*invariants.py    checked at every step of every node; `invariants.py` has those of Raft groups
*final_checks.py  checked after the last fault: progress, convergence, a power cut, no lost write
*_disk_state.py   read the state of a partition from a disk
disk_losses.py    which node lacks the data of a lost disk, and until when
spanning.py       splits requests that span partitions, so that each part is checked
"""
