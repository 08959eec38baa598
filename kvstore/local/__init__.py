"""Clusters of real node processes on this machine: start, kill, pause, resume, restart and inspect nodes.

Start reading at `cluster.py`.

    cluster.py          ProcessCluster: one cluster and its nodes
    clusters.py         named clusters: up, attach, list_clusters, status
    topology.py         the cluster file
    cluster_files.py    stored state, configuration of nodes, registration for clients
    ports.py            free ports
    process.py          one process: start, identification, signals, health checks
    parent_watchdog.py  a process that ends a cluster when the process that created it is gone
    fault_injector.py   applies the faults of kvstore/faults
    injected_faults.py  the active faults that nodes apply to themselves
    fault_store.py      stores them and sends them to nodes
    network_report.py   describes them in words
    own_cluster.py      lets the page of a node show and change them

Signals are only sent to processes that were started and recorded here. A process is identified by its id together with
its start time.
"""

from kvstore.system import require_posix

require_posix("a local cluster or a simulated one")
