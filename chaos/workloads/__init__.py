"""Workloads: the requests that clients send to a cluster, and the checks of the history; one module per kind.

Each runs unchanged on real processes and in the simulator (`chaos/runner`), through the public client.

`workload` has the base class, and `registry` the workloads by name. The kinds are `register`, `causal_register`,
`unique_keys`, `session`, `crdt`, `merge_function`, `transactions`, `lock` and `watch`.
"""
