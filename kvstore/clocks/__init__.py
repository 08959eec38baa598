"""Clocks: which of two writes came first, or whether they were concurrent. The caller passes in the time.

Every write has a timestamp from a hybrid logical clock. In leader mode, that is its version. In the other modes several
replicas accept writes, so each key also has a vector clock, which tells replaced values from concurrent ones.

    hybrid_clock.py    timestamps that follow the wall clock, and never go back
    held_jump.py       holds back a forward jump of the wall clock
    running_time.py    the time of leader mode, which runs on after a clock that was ahead is corrected
    causality.py       the vector clock of a key: dots, contexts and siblings, and how they merge
    encoding.py        their bytes
    vector_clocks.py   vector clocks as people read them, with the names of nodes
    short_vectors.py   the vector clocks of multi-leader partitions, without former writers
    versions.py        the versions that clients get, for compare-and-set and as context
    session_token.py   the writes that a session has seen
    remote_clock.py    estimates the monotonic clock of another node
"""
