"""Benchmarks: load on a local kvstore cluster, the same load on other stores, and the cost of the building blocks.

    python -m bench load          one closed-loop load on a fresh local cluster of kvstore
    python -m bench compare       the same load on kvstore and on another store, in the same run, with ratios
    python -m bench manual        every table of the manual's pages on benchmarks
    python -m bench redis         the Redis port beside the kvstore client, Valkey and etcd
    python -m bench txn           the cost of transactions compared with puts: in one partition, in two, with contention
    python -m bench anti-entropy  the cost for leaderless replicas to compare and repair their data
    python -m bench staleness     the staleness of reads with small quorums, simulated, and as the WARS model predicts
    python -m bench watch         the delay from a write to its watchers, and the cost of a thousand idle watchers
    python -m bench celery        the tasks a second and the latency of a Celery worker, beside Valkey
    python -m bench hedging       the tail latency of reads with a slow replica, with and without hedging, simulated
    python -m bench scale         throughput and the cost of a call over the number of nodes, simulated
    python -m bench embedded      get and put of an embedded database, beside the fsync
    python -m bench idle          memory and CPU of idle nodes, with few and with many keyspaces
    python -m bench calls         calls with a few keys, short scans and locks, beside single gets and puts
    python -m bench fill          cost per put, longest stall, disk space and memory while a keyspace grows
    python -m bench members       time, copied bytes and the clients' latency of a join, a replacement and splits
    python -m bench soak          memory over time under mixed load, with a verdict
    python -m bench spike         latency during and after a sudden overload, with a verdict
    python -m bench stress        the rate at which latency misses its objective, and the recovery, with a verdict
    python -m bench plan          latency over load as a queueing network predicts it, beside measurements
    python -m bench simulator     the CPU time of a simulated cluster, beside that of another checkout
    python -m bench floor         the cost of fsync, LMDB, TCP and gRPC on this machine

Method, so that the figures can be compared:

- Closed loop. `outstanding` operations are always in progress; the next starts when one ends. The latency is that of
  the caller, from passing the request on to reading the response. `--rate`, `spike`, `stress` and `plan` use an open
  loop instead (`harness/arrivals.py`).
- One store is under load at a time. Each is a fresh cluster of real processes with all keys loaded. Compared stores
  keep running and take turns (`harness/paired.py`). A turn is a warm-up that is not counted, and then the window.
- The load generator is a separate process, and its CPU per operation is printed beside that of the nodes: if both share
  the cores of a machine, an expensive generator slows down the store that it measures.
- All stores get the same keys, values, schedule, clock and percentiles from the modules in `harness/`; only the
  last step, sending an operation, is written for each store.
- Every write is on disk before it is counted: on a majority, or on as many replicas as the mode and W require. fsync is
  never turned off; PouchDB does not use it.

    __main__.py                  the command line; each subcommand is imported when it is called
    load.py                      `bench load`: one measurement of one store, from start to stop
    mode_comparison.py           `bench load --mode leaderless`: compared with leader mode, and with a dead node
    multileader_replication.py   `bench load --mode multileader`: each topology, and catching up after a partition
    compare.py                   `bench compare`: several stores in turn
    manual.py                    `bench manual`
    manual_pages.py              its tables as Markdown, in the manual and the README
    features/                    its table of all features and interfaces
    scenarios/                   subcommands that measure one feature or kind of load
    simulated/                   subcommands that run in the simulator
    planning/                    `bench plan`
    stores/                      kvstore and its peers: their servers and load generators
    harness/                     workloads, percentiles, processes and reports
"""
