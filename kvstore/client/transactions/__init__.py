"""Transactions: several reads and writes, of any keys in keyspaces with a leader, that succeed or fail together.

    with db.transaction() as tx         aio/transaction.py, sync/transaction.py: the public API
              │
          Attempt                       attempt.py         reads, locks, commits, releases locks
              │
        ReadWriteSet                    read_write_set.py  versions read, commands to write, remaining limits (pure)
              │ PrepareRequest for each partition
   Commits, TransactionEnd              requests.py        sent by the dispatcher, as are LockBatch and LockedReads

`leaderless.py` adds the keys of leaderless keyspaces to an attempt.
`leases.py` renews its locks, and `read_ahead.py` fetches many of its keys together.
`causal.py` and `causal_requests.py` have the attempts and requests of the level `causal`.
`scopes.py` refuses the calls that bypass a function's or block's transaction, with the help of `corrected_call.py`.
`joining.py` finds the transaction that such a function is given, and `savepoints.py` makes that call atomic.

Nothing is written before the commit, so a client that stops in the middle leaves no partial writes. The transaction
still sees its own writes: `read_write_set.apply_own_write` applies them to the rows that the nodes return, and
`scans.py` includes them in scans.

Calls on one transaction may be concurrent. Each takes effect at one instant after its last wait: only then does it look
at the transaction's own writes, and check that the transaction is still open.

By default a transaction is optimistic. The first response determines the snapshot for all later reads, of any
partition. The commit contains the version of each key and a digest of each range that was read. If any of them has
changed, nothing is written.

A pessimistic transaction locks each key before it reads or writes it, so the commit finds it unchanged. Of two that
want the same lock, the older one gets it (wound-wait: Rosenkrantz, Stearns, Lewis 1978). This prevents deadlocks. A
transaction that is run again keeps its age, which prevents starvation.

At level `snapshot` the commit does not validate keys that were only read. Two transactions that each read what the
other one writes may both succeed (write skew). At level `serializable` it does: transactions appear to run one after
the other, in the order of real time.
"""
