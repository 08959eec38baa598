"""Replication protocols: `raft`, `leaderless` and `multileader`, and what they share.

`docs/internals/source-tour.md` walks through their main files, and follows a put and a read repair.

All three have one shape. A replica is a function from events to effects: it is passed the time and owns no clock, disk,
socket or random generator. Whatever carries out its effects must keep one rule: state is on disk before a message that
depends on it leaves. This makes replicas easy to test under thousands of faults in one process (`kvstore.sim`) and easy
to run on a server (`kvstore.server`).

`quorum.py` counts majorities and votes. The two protocols in which several replicas take writes share more: `events.py`
has their common events, `merkle.py` finds where two replicas differ, and `table_scans.py` reads past
damaged rows and finds deleted keys. `attempts.py` keeps retries from undoing later writes. `renewals.py` changes the
expiry of siblings, and `dropped_values.py` describes the values that lost a conflict. `transit.py` tells all three
whether an unanswered message is lost or still under way, and `spare_replicas.py` which peers may get their writes
later. `crdt/` applies the updates of CRDTs, and `write_rules.py` decides the writes of clients. `replaced_nodes.py`
refuses quorums that a rebuild has made unsafe. `summaries.py` finds a few differing keys in one message.
`copied_operations.py` lets a new or rebuilt replica remember the operation ids of another.
"""
