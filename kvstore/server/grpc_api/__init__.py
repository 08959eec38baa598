"""gRPC services of a node: data (Kv), administration (Admin) and health checks.

Start reading at `kv_service.py`. Clients of this project use its Session stream, which carries
many calls per message. Clients in other languages use the unary and streaming calls: the node retries for them
(`retry.py`), merges partitions (`cross_partition.py`, `watch.py`) and encodes results (`record_encoding.py`).

    admin.py           administration
    maintenance.py     administration requests for which several nodes are queried
    drop_keyspace.py   the wait for open transactions before the drop of a keyspace
    health.py          health checks
    draining.py        shutdown without failed calls
    unread_replies.py  limits the memory of replies that clients have not read
    errors.py          gRPC statuses, error details and deadlines
"""
