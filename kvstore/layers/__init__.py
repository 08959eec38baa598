"""Layers: features that the client builds from ordinary keys, transactions and watches.

    coordination/  locks, leases and elections
    documents/     typed values with indexes and queries
    groups/        consumer groups, which share the partitions of a watch
    mirrors/       local copies of keys
    parameters/    arrays to which workers add
    queues/        jobs that workers take

A layer uses the client only through `kvstore.client.foundation`, and it uses no other layer. The methods that create
its objects, such as `db.queue(…)`, are in `kvstore.client.api`.

The keys of a layer are types in its `layout.py`. Those of groups are in `data_model/watch_groups.py`, because the nodes
read them, too. A lock, an election or a lease has only the keys that the application names, and a mirror has none.
"""
