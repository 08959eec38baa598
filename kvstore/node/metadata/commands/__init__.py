"""The commands in the log of the metadata group, each with the pure function that applies it to the metadata.

    apply.py            the union of all commands, their encoding, and `apply_command`; start here
    cluster.py          founding, nodes, the format level
    keyspaces.py        creating, altering and dropping keyspaces; creating shared groups
    claims.py           the prefixes that only layers may write
    feed_holds.py       keeping the feeds that consumer groups have not read
    restores.py         switching to the keyspaces that a restore has filled
    offline_leaders.py  embedded databases that synchronize a multileader keyspace
    hand_overs.py       moving a partition to another Raft group
    replicas.py         moving replicas to other nodes
    splits.py           giving a keyspace more partitions
    plans.py            staged and committed changes of the cluster
    recovery.py         continuing after the loss of a quorum
    access.py           users, roles and tokens

The tags and field names of the commands are stored in logs, so they must not change.
"""
