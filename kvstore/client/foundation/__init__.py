"""The interface on which layers are built (`kvstore/layers`).

`foundation`  what a layer gets: keys, transactions, watches, time, ids, and tasks that end with the client
`renewal`     timers for what a client holds for a limited time
`retries`     the rule for errors in calls that wait
"""
