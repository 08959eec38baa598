"""Client library: sends an application's reads and writes to the nodes of a cluster, and retries them.

The path of a request from a call to the wire (down) and of its response back to the caller (up):

    db.put("k", b"v")                                                                           ▲ returns the version
      │                                                                                         │
      ▼ sync/data_space.py        blocking client: runs the coroutine on the client's thread    │ (sync/loop_thread.py)
      │ aio/data_space.py         validates and encodes the arguments                           │ awaits the future
      │ rpc/batching.py           waits while too many operations are in flight, then adds this │
      │                           one to the request batch of its partition                     │
      │ rpc/dispatcher.py         sends the batch                                               │ retries after errors
      │ rpc/connection_pool.py    chooses the node, see routes/routing.py                       │
      │ rpc/connection.py         sends the batches for a node once per event-loop turn         │ finds the batch by id
      │ rpc/write_requests.py     encodes the batch as a Call (reads: rpc/read_requests.py)     │ resolves the futures
      ▼ rpc/framed_transport.py   writes a SessionRequest                                       │ reads a SessionReply
    node

`rpc/runtime.py` creates and closes these components. Other files in `rpc` decide about failures: `rpc/retry_policy.py`
whether to retry, `rpc/request_timeouts.py` how long to wait for a response. `rpc/ring_updater.py` keeps the ring
current, and `rpc/admin_calls.py` sends requests about the cluster. A session begins over gRPC (`rpc/grpc_transport.py`)
and stays there if the node offers no framed TCP endpoint. An embedded node has a transport within the process.

*Cost.* A `put` costs a hash, a small struct, a future and a few list entries. All other costs arise once per batch (the
operations of one event-loop turn for one partition) or once per message (the batches for one node). A batch is normally
sent at the end of the turn. Only while several operations are unanswered is a message delayed by a few milliseconds to
collect more of them, because messages are expensive (see `rpc/connection.py`).

*Retries.* Every write carries an operation id: a random client id and a number. If its response is lost, it is sent
again with the same id, to another node if necessary, and the store returns the first result. So a retried write takes
effect once. If the deadline ends the retries, the error shows whether the write may have been executed, and `outcome`
looks up its result.

*Leaderless keyspaces.* Any replica accepts requests. Each client has its own order of preference and stays with the
first available node. So it reads its own writes, and all partitions share messages (`routes/routing.py`). A read
returns all siblings of a key. A record contains each value and a context that replaces it. `get` returns one
value, which a resolver chooses, or raises ConflictError. Reads do not store the resolved value; `update` does. A delete
without a context reads the key first, because it replaces only what was read.

The packages have an order. Each imports only those above it in this list, and its docstring lists its modules:

    basics/        deadlines, background tasks, and checks of numbers
    values/        codecs, records and results
    routes/        where a request goes
    arguments/     URLs, keys, times and options
    rpc/           the path above
    status/        the state of a whole cluster
    transactions/  writes stay in the client until the commit
    aio/           the calls on keys: reads, writes, scans, CRDT values, transactions and watches
    foundation/    the interface of `kvstore.layers`, which has its place here: documents, queues, locks and so on
    backup/        backups and restores
    api/           `AsyncClient` and `AsyncSpace`, which offer all of that
    sync/          the blocking client, mostly generated
    snapshots/     reads of whole partitions and keyspaces at one instant, for exports and tables
    arrow/         spaces as tables, for the blocking client only

Modules are imported on first use; grpcio is imported only if `KVSTORE_GRPC` selects it.
"""

lazy from kvstore.client.api.client import AsyncClient
lazy from kvstore.client.basics.deadlines import timeout
lazy from kvstore.client.routes.discovery import discover
lazy from kvstore.client.sync.client import Client, connect

__all__ = ["AsyncClient", "Client", "connect", "discover", "timeout"]
