"""Layer 3: one whole node without sockets, as a function `Node.step(now, events) -> Effects`.

The events are frames of peers, requests of clients, completed disk writes, and time. `Node` builds the components and
calls them in order. A component gets the others that it uses in its constructor, and none imports `node.py`.

    effects.py              the events, the messages between nodes, and the effects of a step
    node.py                 the step
    step_output.py          collects the effects during a step
    peer_frames.py          handles what arrives from other nodes
    replication_backlog.py  limits the writes of other nodes in one step
    heartbeat_work.py       the periodic work
    disk_writes.py          submits the writes of a step, and reports their completion to the replicas
    pending_writes.py       holds a message back until the write that it depends on is on disk
    environment.py          the interface through which the server and the simulator carry out effects
    failpoints.py           the moments at which a test can stop a node

    config/       the configuration and its checks
    requests/     admits, checks, routes and answers requests
    members/      peers, heartbeats, clocks, and reports to the leader of the metadata group
    replicas/     opens, finds and removes the replicas of this node
    metadata/     the metadata group (group 0): nodes, keyspaces, users, moves
    leader/       partitions in leader mode, and transactions
    leaderless/   partitions in leaderless mode, and hints
    multileader/  partitions in multileader mode
    causal/       what the last two modes share
    split/        divides the replicas of these two modes among more partitions
    feeds/        change feeds for watches
    snapshots/    copies of a state for other replicas
    storage/      flushes, disk space, scrubs, disks that were rolled back
    cold_data/    requests and messages that wait for rows from the disk
    backup/       pages of backups and restores
    status/       the status report, health and readiness
    old_data/     what only earlier releases have written

Start with `effects.py`, then read `node.py`, and follow a request from `requests/request_router.py` into its partition.
"""
