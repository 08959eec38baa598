"""Partitioning: from a key to its partition, and from a partition to its nodes.

    key ── hashing.py ──▶ 64-bit hash ── top bits ──▶ partition ── ring.py ──▶ replicas, in order

`ring.py` is used on every request: a `Ring` is immutable, and a new plan makes a new Ring with the next epoch.
`kvstore.planning` makes the plans.

The table of partition → nodes is computed explicitly, as in Redis Cluster, Voldemort or Garage; a ring of virtual nodes
(Dynamo, ketama) would leave the load of a node to chance. Hashing only determines the partition of a key, and never
changes.

    hashing.py           the hash function from a key to its partition
    ring.py              the ring: keyspaces, partitions and their replicas at one epoch
    keyspaces.py         keyspaces: settings and the table of partitions
    keyspace_table.py    all keyspaces, in a table whose versions share what has not changed
    alteration.py        which settings of a keyspace can change
    member_list.py       the peers that a node needs before it has the metadata
    nodes.py             members of the cluster, and offline leaders
    replica_change.py    the steps in which the members of a replica set change
    commit_order.py      the multileader replica that runs causal transactions
    hand_over.py         the stages in which a partition moves to another group
    split.py             the stages in which a keyspace gets more partitions
    guarantees.py        what a keyspace's settings guarantee, for `kvstore explain`

The replicas themselves divide and move the data (`node/split`, `node/replicas`).
"""
