"""Client library: sends an application's reads and writes to the nodes of a cluster, and retries them.

The path of a request from a call to the wire (down) and of its response back to the caller (up):

    db.put("k", b"v")                                                                           ▲ returns the version
      │                                                                                         │
      ▼ sync/data_space.py        blocking client: runs the coroutine on the client's thread    │ (sync/loop_thread.py)
      │ aio/data_space.py         validates and encodes the arguments                           │ awaits the future
      │ rpc/batching.py           waits while too many operations are in flight, then adds this │
      │                           one to the request batch of its partition                     │
      │ rpc/dispatcher.py         sends the batch                                               │ retries after errors
      │ rpc/connection_pool.py    chooses the node, see rpc/routing.py                          │
      │ rpc/connection.py         sends the batches for a node once per event-loop turn         │ finds the batch by id
      │ rpc/write_requests.py     encodes the batch as a Call (reads: rpc/read_requests.py)     │ resolves the futures
      ▼ rpc/framed_transport.py   writes a SessionRequest                                       │ reads a SessionReply
    node

`rpc/runtime.py` creates and closes these components. Other files in `rpc` decide about failures: `rpc/retry_policy.py`
whether to retry, `rpc/request_timeouts.py` how long to wait for a response. `rpc/connection_pool.py` also
keeps the ring current, and sends requests about the cluster. A session begins over gRPC
(`rpc/grpc_transport.py`) and stays there if the node offers no framed TCP endpoint. An embedded node has a transport
within the process.

*Cost.* A `put` costs a hash, a small struct, a future and a few list entries. All other costs arise once per batch (the
operations of one event-loop turn for one partition) or once per message (the batches for one node). A batch is normally
sent at the end of the turn. Only while several operations are unanswered is a message delayed by a few milliseconds to
collect more of them, because messages are expensive (see `rpc/connection.py`).

*Retries.* Every write carries an operation id: a random client id and a number. If its response is lost, it is sent
again with the same id, to another node if necessary, and the store returns the first result. So a retried write takes
effect once. If the deadline ends the retries, the error shows whether the write may have been executed, and `outcome`
looks up its result.

*Leaderless keyspaces.* Any replica accepts requests. Each client has its own order of preference and stays with the
first available node. So it reads its own writes, and all partitions share messages (`rpc/routing.py`). A read returns
all siblings of a key (`siblings.py`). A record contains each value and a context that replaces it. `get` returns one
value, which a resolver chooses, or raises ConflictError. Reads do not store the resolved value; `update` does. A delete
without a context reads the key first, because it replaces only what was read.

Other features build on this path:

    CRDT values     `aio/crdt_values.py`. Updates are commands of their own. Reads merge a key's siblings to one value.
    sessions        `rpc/session_state.py`. They track their reads and writes. Their batches name the state that a
                    replica must have reached, and reject responses with less.
    watches         `aio/watch.py`, `rpc/long_polls.py`. A node may hold the poll of a partition for a minute. That
                    counts neither as silence nor towards the in-flight limit.
    consumer groups `aio/group_watch.py`. Consumers share the partitions by leases.
    snapshot reads  With `as_of`, all batches of a request have one timestamp, so all partitions return one snapshot.
    transactions    `transactions/`. Writes stay in the client until the commit.
    locks           `recipes/lock.py`. A lock is a key that expires.
    documents       `aio/documents.py`. Indexes (`index_format.py`) are updated in transactions. `document_schema.py`
                    turns arguments into a query, and `document_query.py` chooses its indexes.
    parameters      `aio/parameters.py`. Workers add to an array by edits.
    tables          `arrow/` reads and writes spaces as tables, for the synchronous client only.

Both clients share `config.py` and `discovery.py` (finding a cluster); `options.py`, `keys.py`, `codecs.py`,
`deadlines.py`, `times.py` and `argument_checks.py` (arguments); `records.py`, `results.py` and `key_replicas.py`
(results); and `method_hints.py`.
`crdt_rows.py` decodes and updates stored CRDT states. `round_trip.py` checks that a typed value reads back unchanged.
`resolvers.py` accepts both forms of a resolver, and `convergence.py` waits until replicas agree.
`cluster_view.py` combines the status reports of all nodes, and `request_rates.py` their counters, for the command line
and the console.

Modules are imported on first use; grpcio is imported only if `KVSTORE_GRPC` selects it.
"""

lazy from kvstore.client.aio.client import AsyncClient
lazy from kvstore.client.deadlines import timeout
lazy from kvstore.client.discovery import discover
lazy from kvstore.client.sync.client import Client, connect

__all__ = ["AsyncClient", "Client", "connect", "discover", "timeout"]
