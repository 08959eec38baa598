"""Consumer groups: consumers share the partitions of a watch, and the cluster stores their positions.

`group_watch`         the watch of one consumer
`group_leases`        the owners and positions of the partitions
`group_progress`      the time up to which a consumer has handled each partition
`group_subscription`  the check that all consumers watch the same keys
`group_lag`           the list of groups, with how far each is behind
"""
