"""Where a request goes, and what it demands of the replica.

`discovery`      finds the clusters that run on this machine
`routing`        the client's map of the cluster, and the route of each keyspace
`request_modes`  what the operations of one batch have in common
`known_claims`   the collections and queues that the client has claimed
`session_state`  what a session has read and written
"""
