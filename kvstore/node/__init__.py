"""Layer 3: one whole node without sockets, as a function `Node.step(now, events) -> Effects`.

The events are frames of peers, requests of clients, completed disk writes, and time. The node hosts a replica of each
of its groups, with the state that it has applied. One rule connects messages and the disk, and is kept in one place
(`step_output.py`): a message that depends on a disk write leaves only when the write is on disk.

    effects.py           events, messages of peers, effects      environment.py      carries out effects; failpoints
    node.py              the step of a node                      step_output.py      collects its effects
    requests.py          requests of clients, and answers        request_router.py   which replica or node answers
    cluster_requests.py  those about members, moves and backups
    open_requests.py     admission, limits, deadlines            forwards.py         requests that pass between nodes
    replicas.py          all replicas of the node                replica_factory.py  creates them from their rows
    replica_lifecycle.py opens and removes them, by the ring     causal_partition.py leaderless and multileader
    conflict_ledger.py   values that conflicts dropped           liveness.py         heartbeats, peers that are up
    status.py            status report                           member_tracker.py   peers follow the members
    config.py            configuration of a node                 config_schema.py    checks of its values
    config_sections.py   its tables and their settings           readiness.py        replicas that lack their data
    change_reports.py    progress of moves, for group 0          node_reports.py     sizes and load, for plans
    address_book.py      addresses after a move, and in a copy
    ledger_hand_over.py  the ledger of a node that leaves        disaster_recovery.py  groups without a quorum
    backlog.py           requests that wait for a later step     client_records.py   checks of restores, offline writes

    leader/       partitions in leader mode, transactions
    leaderless/   partitions in leaderless mode, hints
    multileader/  partitions in multileader mode
    metadata/     group 0: nodes, keyspaces, partitions
    backup/       pages of backups and restores
    feeds/        change feeds
    storage/      flushes, snapshots, scrubs, disks that were rolled back

Start with `effects.py`, then read `node.py` and follow a request from `request_router.py` into its partition.
"""
