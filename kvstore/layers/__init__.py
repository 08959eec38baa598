"""Layers: features that the client builds from ordinary keys, transactions and watches.

    coordination/  locks, leases and elections
    documents/     typed values with indexes and queries
    groups/        consumer groups, which share the partitions of a watch
    mirrors/       local copies of keys
    parameters/    arrays to which workers add
    queues/        jobs that workers take

A layer uses the client only through `kvstore.client.foundation`, and it uses no other layer. Its stored keys are types
in one module, `layout.py`. The methods that create its objects, such as `db.queue(…)`, are in `kvstore.client.api`.
"""
