"""Node server: runs a node on real sockets, a real disk and real clocks (tier 4).

Start reading at `main.py`, which opens the listeners of a node, and `runtime.py`, which steps the node.

    main.py              runs a node as a process: listeners, signals, shutdown
    opening.py           opens a node on its data directory, without listeners
    startup_check.py     checks a suspect data file first, and reports the progress
    runtime.py           event loop: gathers events, steps the node, carries out the effects
    accepting.py         accepts connections
    call_queue.py        lets HTTP and Redis calls wait for the CPU, and refuses them during a flood
    config_file.py       reads the configuration file
    preflight.py         finds what would keep a node from starting
    exposure.py          refuses to listen beyond loopback without TLS and users
    merge_functions.py   finds, tries and admits merge functions
    metadata_changes.py  submits a change of the cluster metadata until it is committed
    storage/             data directory, journal and disk writer
    peers/               connections between nodes, and joining
    discovery/           finds the cluster from a list of peers, before the node opens
    sessions/            sessions of the Python client, and their framed TCP endpoint
    grpc_api/            the gRPC port: admission, errors, health checks, the stream of a session
    http/                the HTTP port: limits, health checks, metrics and status
    tls/                 certificates, and listeners with TLS
    access/              authentication, rights and limits of clients
    admin/               administration requests
    offline_leaders/     connections between a cluster and offline leaders
    monitoring/          logs and metrics
    process/             clocks, memory, and the node's share of the machine
    fault_injection/     faults for tests; imported only if `testing.faults` is set
"""

import signal

from kvstore.system import IS_POSIX

NODE_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1) if IS_POSIX else ()
"""The signals that the event loop of a node handles."""
REMOVED = 9
"""The exit status of a node that was removed from its cluster. A restart ends in the same way."""
DAMAGED = 11
"""The exit status of a node that cannot start on its damaged files. A restart ends in the same way."""
PERMIT_FILE = "bootstrap"
"""With this file in its data directory, a node may bootstrap a cluster (`storage/bootstrap_permit.py`)."""
