"""Checkers of histories. Each is a pure function: operations and models in, a verdict out.

`linearizable`           every operation seems to take effect at one instant between its invocation and its return
`durability`             every acknowledged write, or a later one, is in the final state
`convergence`            after healing, all replicas of a partition hold the same data
`progress`               under load the goodput holds, and leaders and leases are kept

`isolation`              transactions keep an isolation level, from read uncommitted to strict serializable
`bank`                   every read of all accounts shows the same total
`long_fork`              readers agree on the order of writes
`set_and_counter`        sets and counters lose no acknowledged update
`locks`                  grants of a lock do not overlap, and a resource accepts no write of an earlier holder
`indexes`                the indexes of a collection agree with its documents
`queries`                without a leader, the queries of documents agree with scans
`raft_configuration`     our rules for changes of a Raft group's members give the results of etcd's test files

Leaderless keys are checked by what each write's client had read (`chaos.models.causal_register`):

`siblings`               the siblings of a read are concurrent, and were written
`leaderless_durability`  the final state holds every acknowledged write or its replacement; deleted values do not return
`regular`                strict quorum reads with R + W > N are fresh and monotonic
`crdt`                   CRDTs hold every acknowledged update exactly once

`linearizable` uses `model` (the specification of an object), `timeline` (a history cut at its returns),
`reachable_states`, `pruning` and `zones` (contradictions found without a search), and `search`. `verdict` has the
result of all checkers; `command` is `kvstore chaos check`.

A verdict is `valid`, `invalid` or `unknown`. A checker that cannot finish within its budget returns unknown with the
reason. It never guesses; above all, it never calls a correct history invalid.
"""
