"""Node server: runs a node on real sockets, a real disk and real clocks (layer 4).

Start reading at `main.py`, which opens a node's data directory and listeners, and `runtime.py`, which steps the node.

    runtime.py           event loop: gathers events, steps the node, carries out the effects
    peer_connections.py  framed TCP between nodes
    duplicate_nodes.py   refuses a copy of a member that runs
    joining.py           asks a member to admit this node
    garbage.py           the garbage collector, collections after replicas were removed, and the return of freed memory
    shared_machine.py    several nodes on one server
    sessions/            sessions of the Python client, and their framed TCP endpoint
    access/              authentication, rights and limits of clients
    tls/                 certificates, and listeners with TLS
    exposure.py          refuses to listen beyond loopback without TLS and users
    grpc_api/            gRPC services for clients and administration
    http_server.py       the HTTP port: health checks, metrics and status
    http_connection.py   reads requests and writes responses, within limits
    http_messages.py     requests, responses, and errors as problem documents
    http_access.py       credentials in headers; rules against foreign web pages
    offline_sync.py      streams between a cluster and offline leaders
    home_cluster.py      the connections of an offline leader to its cluster
    storage/             data directory, journal and disk writer
    metrics.py           Prometheus metrics
    keyspace_metrics.py  those with the names of keyspaces
    merge_functions.py   finds, tries and admits merge functions
    clock.py             wall clock and monotonic clock
    cpu_load.py          used and idle cores
    config_file.py       reads the configuration file
    logs.py              log file and format
    event_log.py         logs changes of the cluster
    fault_injection/     faults for tests; imported only if `testing.faults` is set
"""

import signal

from kvstore.system import IS_POSIX

NODE_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1) if IS_POSIX else ()
"""The signals that the event loop of a node handles."""
REMOVED = 9
"""The exit status of a node that was removed from its cluster. A restart ends in the same way."""
