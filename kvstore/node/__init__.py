"""Tier 3: one whole node without sockets, as a function `Node.step(now, events) -> Effects`.

The events are frames of peers, requests of clients, completed disk writes, and time. `Node` builds the components and
calls them in order. A component gets the others that it uses in its constructor, and none imports `node.py`.

    node.py                 the step
    peer_frames.py          handles what arrives from other nodes
    replication_backlog.py  limits the writes of other nodes in one step
    heartbeat_work.py       the periodic work
    disk_writes.py          submits the writes of a step, and reports their completion to the replicas
    environment.py          the interface through which the server and the simulator carry out effects
    failpoints.py           the moments at which a test can stop a node

The packages have an order. Each uses only packages that stand before it here, and its docstring names them.
`tests/conventions/test_node_order.py` lists the few imports that still go the other way.

    config/       the configuration and its checks
    step/         events, requests and effects
    peers/        which other nodes are up, their distances and their clocks
    storage/      what the replicas of all modes store their state with
    raft/         a Raft replica inside a node, and its snapshots
    leader/       partitions in leader mode, and transactions
    causal/       what the next two modes share
    multileader/  partitions in multileader mode
    leaderless/   partitions in leaderless mode, and hints
    metadata/     the metadata group (group 0): nodes, keyspaces, users, moves
    old_data/     what only earlier releases have written
    replicas/     opens, finds and removes the replicas of this node
    upkeep/       flushes, disk space, quotas, scrubs, disks that were rolled back
    intents/      publishes leaderless transactions
    feeds/        change feeds for watches
    cold_data/    requests and messages that wait for rows from the disk
    requests/     admits, checks, routes and answers requests
    members/      joins, leaves and moves, and reports to the leader of the metadata group
    split/        divides replicas among more partitions
    status/       the status report, health and readiness
    backup/       pages of backups and restores

Start with `step/effects.py`, then read `node.py`, and follow a request from `requests/request_router.py` into its
partition.
"""
