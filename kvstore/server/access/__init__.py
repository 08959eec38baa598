"""Access control: every listener of a node gets a `Caller` from the gate, and every request is checked against it.

Start reading at `gate.py`. A request without a rule is refused. The node that a client is connected to checks the
request; nodes trust each other.

    authentication.py  credentials, and the user that they prove
    passwords.py       hashes of passwords and tokens; password_checks.py queues and caches the checks
    freshness.py       whether the users and roles of this node are recent enough
    root_password.py   the password of root from a file on the node
    audit.py           the log of administration
    caller.py          the rights of one user
    guard.py           the way of every request for data from a client to the node
    data_rules.py      the rights that these requests need
    listed_indexes.py  the indexes of documents that a user may use without the right to create them
    admin_rules.py     the rights that calls of the service Admin need
    sync_rules.py      the rights that offline leaders need
    timestamps.py      the times that users may bring, so that they cannot advance the clock
    operation_ids.py   separate operation ids for each user
    views.py           the ring, status reports and metrics without the keyspaces that a user has no rights in
    limits.py          connections, and operations per second
    fairness.py        shares of the node's queue, so that one client cannot fill it for the others
"""
