"""The interface on which layers are built (`kvstore/layers`).

`foundation`  what a layer gets: keys, transactions, watches, time, ids, and tasks that end with the client
`snapshots`   the cluster's time in a transaction, and commits that never wait
`turn`        a fair queue at a key
`lock_table`  the leader's locks without a transaction
`renewal`     timers for what a client holds for a limited time
`retries`     the rule for errors in calls that wait
`transactions`  what a layer needs of a transaction beyond its public methods
"""
