"""The interface on which layers are built (`kvstore/layers`). Begin with `foundation`; most layers need no more.

`foundation`    what a layer gets: keys, transactions, watches, time, ids, and tasks that end with the client
`transactions`  what a layer needs of a transaction beyond its public methods
`renewal`       timers for what a client holds for a limited time
`retries`       the rule for errors in calls that wait
`turn`          a fair queue at a key
`lock_table`    the leader's locks without a transaction

For layers that follow changes:

`feeds`            the partitions of a keyspace and their ancestors, positions, holds and backlogs
`partition_watch`  a watch whose partitions are added and removed, with a checkpoint for each
`feed_progress`    the time up to which such a watch has handled each partition
`visible_records`  records and events with the siblings that `get` considers
"""
