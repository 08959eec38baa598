"""Data placement: from a key to its partition, from a partition to its nodes, and the planner that assigns them.

    key ── hashing.py ──▶ 64-bit hash ── top bits ──▶ partition ── ring.py ──▶ replicas, in order

`ring.py` is the read side, used on every request: a `Ring` is immutable, and a new plan makes a new Ring with the next
epoch. `ring_plan.py` is the planner. It runs when a keyspace is created or when nodes join or leave, and guarantees for
each keyspace:

- each partition has n replicas on n different nodes;
- they are spread over zones as evenly as the zones' sizes allow: n zones, or all zones where there are fewer than n;
- a zone whose loss would end the majority is the same one in all partitions, the *home zone*;
- a node's number of replicas is its weighted share, rounded; with equal weights and zones that do not force more, no
  node has more than the average rounded up;
- preferred leaders (the first node of a replica list) are spread by weight as fairly as the replica lists allow; with
  equal weights no node leads more than the average rounded up, unless zones force uneven replicas;
- a replica moves only if a guarantee above requires it, and the plan lists every move;
- the same input gives the same plan on every machine.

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
    ring_plan.py         the planner; shared groups
    balancing.py         quotas, the planner's table, and the choice of preferred leaders
    cluster_plan.py      staged changes of the cluster, and the plan that operators see
    failure_domains.py   machines and zones; the fair share of each node
    zones.py             the home zone; what the loss of each zone would stop
    disk_room.py         how much more data a plan may put on each node
    target_layout.py     the nodes that each partition should have after a change of the cluster
    whole_keyspaces.py   the keyspaces that this layout keeps in one group
    target_load.py       exchanges in that layout that balance the operations
    target_leaders.py    the preferred leaders of that layout
    move_plan.py         the tasks that lead there; the voters of group 0
    plan_review.py       what refuses a plan, what it loses, and what is less safe
    keyspace_advice.py   the keyspaces that the cluster has outgrown
    recovery_plan.py     how replica sets continue that have lost their quorum for good
    replica_change.py    the steps in which the members of a replica set change
    commit_order.py      the multileader replica that runs causal transactions
    hand_over.py         the stages in which a partition moves to another group
    split.py             the stages in which a keyspace gets more partitions
    spreading.py         when a busy keyspace spreads over several groups
    guarantees.py        what a keyspace's settings guarantee, for `kvstore explain`

Not done here: dividing and moving data (the replicas do it), failure detection for whole plans.
"""
