"""Mutation tests: safety rules, each with the smallest patch that breaks it. They prove that the checks find bugs.

A mutation is active only inside `with rule.broken():`, in one process, and changes no file. The test that detects it
carries `@pytest.mark.detects("rule")`.

rules       rules.py         all rules by name
            leader/, causal/, cluster/, clients/   the rules of each part of the product
            known_bugs.py    bugs that other stores had
            regressions.py   faults of earlier revisions
            patching.py      replaces a name in a module or class for a while
            usage.py         notices a patch that is never called or no longer fits

detection   command.py       `python -m chaos mutants`
            by_tests.py      runs the marked tests, which markers.py finds
            by_seeds.py      searches seeds of the simulator; checks.toml has the checks that fail
            forks.py         gives each rule a process of its own
            results.py       caches results and seeds

real nodes  node.py          a node that breaks a rule: --broken of `chaos live`
            compare_live.py  `python -m chaos agree`: the same broken rule, simulated and on real nodes

Rules that are guarded twice are not in the list, because breaking only one guard has no visible effect:

* A leader that loses contact gives up its lease (`lease.drop_lease`). The voters that replied to it do not vote for an
  election timeout anyway, and the lease is shorter than that.
* An entry that left the log and came back is on disk only when it was written again (`raft.log.Log`). Messages that
  depend on the disk are sent in the disk's order, and only entries of the leader's own term, which never leave its log,
  commit by counting. The guard is kept for what receipts say about the disk, and tested by
  `tests/replication/raft/test_log.py`.
* A participant records that a transaction was aborted (`node/leader/state/transactions.py`). A branch that arrives
  later would be prepared again, but its coordinator must query the log that refused the transaction, the primary
  partition's or another, before it can commit. The guard is kept because other transactions would wait until the
  participant has queried it.
* Frames of an earlier incarnation are ignored (`Liveness.is_stale`). The argument in `raft/recovery.py` does not need
  this, since leaders ignore replies to messages sent before they learned of the loss.
"""
