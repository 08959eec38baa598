"""The gRPC calls for programs in other languages: those of `kv.proto` but Session, and those of `coordination.proto`.

    dispatch.py        registers the services, and passes each call to its function
    call.py            the caller of a call, its client and its deadline
    levels.py          reconciles the fields for durability and freshness
    wording.py         errors in the words of kv.proto
    records.py         records as messages; splits replies

These calls use the client of the caller:

    space.py           a keyspace of the client with the options of a request
    reads.py           Get, GetMany, Scan, History, Outcome
    direct_get.py      the first attempt of a Get, which skips the client for speed
    put_many.py        PutMany
    watch.py           Watch
    unread_replies.py  limits the memory of replies that are not read
    documents.py       the documents and indexes of `documents.proto`
    sessions.py        reads and writes with a session token
    locks.py           locks with fencing numbers
    transactions.py    interactive transactions
    queues.py          the job queues of `queues.proto`

The other writes may have an operation id of the caller, for a retry at any other node. A client cannot send
them: it numbers its own writes, and tells the nodes which results they may forget. So they go to the node directly:

    single_writes.py   Put, Delete, Update, Increment, Expire
    transact.py        Transact
    fingerprints.py    the hash that distinguishes a retry from a reused id
    versions.py        version tokens in conditions and results
    writer.py          submits these writes; retry.py repeats them while leaders change
"""
