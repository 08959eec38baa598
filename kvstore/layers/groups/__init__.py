"""Consumer groups: consumers share the partitions of a watch, and the cluster stores their positions.

`group_watch`         the watch of one consumer
`group_leases`        the owners and positions of the partitions
`group_subscription`  the check that all consumers watch the same keys
`group_lag`           the list of groups, with how far each is behind
`group_state`         finding, beginning and deleting the rows of a group

The layer has no `layout.py`. Nodes read its rows too, so its keys are types in `kvstore.data_model.watch_groups`.
"""
