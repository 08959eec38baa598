"""Benchmarks: load on a local kvstore cluster, the same load on other stores, and the cost of the building blocks.

    python -m bench load          one closed-loop load on a fresh local cluster of kvstore
    python -m bench compare       the same load on kvstore and on another store, in the same run, with ratios
    python -m bench manual        every table of the manual's page on benchmarks
    python -m bench redis         the Redis port beside the kvstore client, Valkey and etcd
    python -m bench txn           the cost of transactions compared with puts: in one partition, in two, with contention
    python -m bench anti-entropy  the cost for leaderless replicas to compare and repair their data
    python -m bench staleness     the staleness of reads with small quorums, simulated, and as the WARS model predicts
    python -m bench watch         the delay from a write to its watchers, and the cost of a thousand idle watchers
    python -m bench hedging       the tail latency of reads with a slow replica, with and without hedging, simulated
    python -m bench embedded      get and put of an embedded database, beside the fsync
    python -m bench idle          memory and CPU of idle nodes, with few and with many keyspaces
    python -m bench calls         calls with a few keys, short scans and locks, beside single gets and puts
    python -m bench fill          cost per put, longest stall, disk space and memory while a keyspace grows
    python -m bench members       time, copied bytes and the clients' latency of a join, a replacement and a split
    python -m bench soak          memory over time under mixed load, with a verdict
    python -m bench spike         latency during and after a sudden overload, with a verdict
    python -m bench stress        the rate at which latency misses its objective, and the recovery, with a verdict
    python -m bench plan          latency over load as a queueing network predicts it, beside measurements
    python -m bench simulator     the CPU time of a simulated cluster, beside that of another checkout
    python -m bench floor         the cost of fsync, LMDB, TCP and gRPC on this machine

Method, so that the figures can be compared:

- Closed loop. `outstanding` operations are always in progress; the next starts when one ends. The latency is that of
  the caller, from passing the request on to reading the response. `--rate`, `spike`, `stress` and `plan` use an open
  loop instead (`arrivals.py`).
- One store at a time. A fresh cluster of real processes in a temporary folder, all keys loaded, a warm-up that is not
  counted, then the window. Then everything stops and the next store starts.
- The load generator is a separate process, and its CPU per operation is printed beside that of the nodes: if both share
  the cores of a machine, an expensive generator slows down the store that it measures.
- All stores get the same keys, values, schedule, clock and percentiles from `workload.py` and `histogram.py`; only the
  last step, sending an operation, is written for each store.
- Every write is on disk before it is counted: on a majority, or on as many replicas as the mode and W require. fsync is
  never turned off; PouchDB does not use it.

    __main__.py                  the command line; each subcommand is imported when it is called
    workload.py                  the load: keys, values, operations, the measured window, and the result
    arrivals.py                  the times at which the calls of an open loop are due
    histogram.py                 percentiles of latencies
    processes.py                 start and stop processes by pid, CPU seconds and memory from /proc
    report.py                    tables, JSON, ratios, facts about the machine
    store.py                     the interface of a measured store; base class for the servers of other stores
    hpack.py                     HTTP/2 header blocks without a dynamic table
    http2.py                     one HTTP/2 connection for unary gRPC calls; owns no socket
    etcd_messages.py             the few etcd messages that the load needs, encoded by hand
    etcd_load.py                 the load generator for etcd; a separate process
    etcd_peer.py                 three etcd members on this machine
    valkey_load.py               the load generator for Valkey; a separate process
    valkey_peer.py               a Valkey primary and two replicas on this machine
    pouchdb_load.py              the load generator for PouchDB; a separate process
    pouchdb_peer.py              two PouchDB servers on this machine that replicate to each other
    kvstore_load.py              the load generator for kvstore; a separate process
    kvstore_transactions.py      its transactions
    kvstore_cluster.py           a fresh local cluster of kvstore
    load.py                      `bench load`: one measurement of one store, from start to stop
    mode_comparison.py           `bench load --mode leaderless`: compared with leader mode, and with a dead node
    multileader_replication.py   `bench load --mode multileader`: each topology, and catching up after a partition
    replication_lag.py           replication lag, sampled during the load
    compare.py                   `bench compare`: several stores in turn
    workers.py                   `bench compare --workers`: processes that make one call at a time
    worker_clients.py            their synchronous client for each store
    manual.py                    `bench manual`
    redis_port.py                `bench redis`
    redis_load.py                its load generator; a separate process
    txn.py                       `bench txn`
    anti_entropy.py              `bench anti-entropy`
    staleness.py                 `bench staleness`
    pbs_model.py                 the WARS model: distributions of delays, trials, predictions
    watch.py                     `bench watch`
    hedging.py                   `bench hedging`
    sim_cluster.py               a simulated cluster with a keyspace, for `staleness` and `hedging`
    embedded.py                  `bench embedded`
    idle.py                      `bench idle`
    calls.py                     `bench calls`
    fill.py                      `bench fill`
    members.py                   `bench members`
    soak.py                      `bench soak`
    stages.py                    an open-loop load in stages of given rates
    spike.py                     `bench spike`
    stress.py                    `bench stress`
    plan.py                      `bench plan`: the order of its runs, and its tables
    plan_measurements.py         its calibration runs and its curve, and their JSON file
    plan_costs.py                service times fitted to the calibration; limits, bottleneck and knee
    plan_model.py                the path of a put as a queueing network
    plan_analysis.py             predictions beside measurements, and their picture
    queueing.py                  servers that batch and share cores, simulated by Ciw
    simulator.py                 `bench simulator`
    simulated_load.py            the program that it measures; a separate process
    baseline.py                  `bench floor`
    baseline_echo.py             the echo servers for `floor`; a separate process
"""
