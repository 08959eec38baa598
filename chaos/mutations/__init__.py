"""Mutation tests: safety rules, each with the smallest patch that breaks it. They prove that the simulator finds bugs.

A mutation is active only inside `with rule.broken():`, in one process, and changes no file. `python -m chaos mutants`
runs seeds until each broken rule is detected, and reports by which seed and which check. `results.md` keeps
these results.

    patching.py           replacing a name in a module or class for a while
    rules.py              all rules by name
    elections.py          elections, leases and reads
    log_replication.py    logs, commitment and snapshots
    recovery.py           nodes that lost their disk
    state_machine.py      state, flushes, outcomes, requests
    leaderless.py         quorums, merging, dots, repair and anti-entropy; run in mode leaderless
    tombstone_gc.py       collection of tombstones; run in mode leaderless
    crdt.py               CRDT updates
    merge_functions.py    merge functions; run with keyspaces that have one
    multileader.py        causal order, logs and state transfer; run in mode multileader
    write_attempts.py     expiry and stamps of retries without a single leader
    dots_and_hints.py     returned versions, actors after a restart, hints during joins
    client_guarantees.py  sessions in each mode, change feeds, locks
    transactions.py       validation, locks, decisions and visibility of transactions
    transaction_states.py limits, expiries before a decision, shared lock objects
    drops.py              dropping a keyspace beside transactions
    key_replicas.py       the copies of a key, and paused repair
    shared_groups.py      groups that carry many partitions
    hand_over.py          moving a partition to another group
    copies.py             data directories that are copied, or return
    plans.py              leaves, replacements, numbers of replicas and balancing
    keyspace_settings.py  changing the settings of a keyspace
    disaster_recovery.py  groups that have lost their quorum for good
    health.py             readiness, bad disks, contradicted entries
    backup.py             consistency and files of backups; `python -m chaos backup --broken RULE` runs them
    users.py              users, passwords and tokens
    known_bugs.py         bugs that other stores had
    regressions.py        faults of earlier revisions
    environment.py        faults of disk, network and clock that the nodes cannot handle
    wall_clocks.py        a clock that is far ahead
    table.py              results.md: which seed detected which rule
    command.py            python -m chaos mutants
    node.py               a real node that breaks a rule: --broken of `chaos live`
    compare_live.py       python -m chaos agree: rules that clients can see broken, simulated and on real nodes

Rules that are guarded twice are not in the list, because breaking only one guard has no visible effect:

* A leader that loses contact gives up its lease (`lease.drop_lease`). The voters that replied to it do not vote for an
  election timeout anyway, and the lease is shorter than that.
* An entry that left the log and came back is on disk only when it was written again (`raft.log.Log`). Messages that
  depend on the disk are sent in the disk's order, and only entries of the leader's own term, which never leave its log,
  commit by counting. The guard is kept for what receipts say about the disk, and tested by
  `tests/replication/raft/test_log.py`.
* A participant records that a transaction was aborted (`node/leader/txn/transactions.py`). A share that arrives later
  would be prepared again, but its coordinator must query the log that refused the transaction, the anchor's or another,
  before it can commit. The guard is kept because other transactions would wait until the participant has queried it.
* Frames of an earlier incarnation are ignored (`Liveness.is_stale`). The argument in `raft/recovery.py` does not need
  this, since leaders ignore replies to messages sent before they learned of the loss.
"""
