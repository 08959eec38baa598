"""The interface on which layers are built (`kvstore/layers`). Begin with `foundation`; most layers need no more.

`foundation`    what a layer gets: keys, transactions, watches, time, ids, and tasks that end with the client
`transactions`  what a layer needs of a transaction beyond its public methods
`renewal`       timers for what a client holds for a limited time
`retries`       the rule for errors in calls that wait
`turn`          a fair queue at a key
`lock_table`    the leader's locks without a transaction
"""
