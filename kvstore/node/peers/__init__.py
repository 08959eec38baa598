"""The other nodes as this one sees them: which are up, how far away they are, and what their clocks say.

liveness.py           what heartbeats say about the peers; start here
failure_detector.py   rates the delays of heartbeats
identity.py           the ids of this node, and whether an empty disk founds a cluster
round_trip.py         measures the distance of a peer by its heartbeats
pings.py              finds out whether unanswered messages are lost
outages.py            times the outages of peers, for the rebuild of their replicas
timeout_extension.py  longer timeouts while the steps of a node are long
rating.py             whether this node is much slower than its peers, by the results of `timings.py`
peer_clocks.py        replaces a clock that is far ahead; otherwise `clock_guard.py` refuses writes
jump_evidence.py      whether the clocks of callers and peers confirm a jump of this one
forwards.py           the requests that are on their way between nodes
admin_answers.py      recognises the admin requests that a peer repeats

Of the node's packages, it may use `step`.
"""
