"""The HTTP API below `/v1`: keys, ranges, batches, transactions and watches as JSON.

A route is a function whose annotations are the types of its query, body and result. The same types validate requests
and generate the OpenAPI document. Start reading at `keys.py`.

    api.py           all routes; answers a request
    routing.py       routes, and the arguments that they get from a request
    schema.py        the types that several routes share
    openapi.py       the OpenAPI document
    keys.py          single keys, with conditions
    ranges.py        pages of keys, history
    batches.py       many reads or writes in one request
    transactions.py  conditions and operations that succeed or fail together
    queues.py        jobs and dead letters
    keyspaces.py     creates, lists and drops keyspaces
    splits.py        gives a keyspace more partitions
    documents.py     documents, their queries and their indexes
    conflicts.py     values that conflicts dropped
    watch.py         changes as server-sent events
"""
