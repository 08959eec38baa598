"""Transactions over many keys: validation, locks and two-phase commit.

    client ──► reads its snapshot ──► commit ──► one partition:  its log validates and writes
                                           └──► several:  coordinator.py
                                                              prepare ──► all but the first: validate, lock
                                                              decide  ──► the first (the primary): validate, write
                                                              notify  ──► the others: write or discard, unlock

    messages.py      what clients and coordinators send to partitions
    validation.py    whether a transaction may commit: one rule for all strategies and isolation levels
    locks.py         locks of prepared transactions until they are decided, and of pessimistic ones while they run
    lock_queue.py    the order in which waiting requests get a lock
    range_index.py   the locked ranges of both kinds
    coordinator.py   two-phase commit over replicated logs

That is the protocol of leader mode. Leaderless keyspaces take part in it through `intents.py`. Multi-leader keyspaces
have causal transactions instead (`causal_commits.py`).

Everything here is pure. `node/leader/state/transactions.py` applies the log entries, `node/leader/transactions` sends
the requests, and `client/transactions` is the application's side.

Crashes do not block a commit. Each participant is a replicated log, and so is the primary, whose log entry is the
decision. A participant that has been prepared for a second without a decision queries the primary, and the query itself
decides: a transaction that the primary does not know is aborted permanently. So progress needs a majority of the
primary's replicas and nothing else.

Commits are strictly serializable. From the moment when the last participant is prepared until the decision, no other
transaction can change what the transaction has read, nor read or write what it writes. It takes effect at that moment.
Timestamps agree with that order: the decision's timestamp is larger than every timestamp that the transaction has read,
and smaller than every later timestamp in any partition.
"""
