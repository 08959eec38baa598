"""Test runs: clients work on a cluster, real or simulated, while faults are injected.

    command.py             `kvstore chaos live`
    cli_options.py         the options that `live` and `sim` share
    run_config.py          the parameters of a run, and its verdict
    live_run.py            a run on real processes
    sim_run.py             the same run in the simulator
    cluster.py             the interface of a cluster under test
    live_cluster.py        a cluster of real processes
    sim_cluster.py         a simulated cluster
    cluster_state.py       leaders and replication lag, read from the nodes' status
    run.py                 the phases of a run: set-up, faults and pauses, healing, last reads
    member_changes.py      moves of replicas and changes of members beside the faults
    devices.py             offline leaders that work, go offline and lose power beside the faults
    splits.py              splits of the keyspace beside the faults
    planned.py             planned operations instead of faults, and their stricter verdict
    overload.py            too much work instead of faults; `flood.py` makes the calls
    message_counts.py      the messages that were dropped or reordered
    slow_node.py           one slow node, compared with a dead one
    imports.py             bulk writes over distant and thin links
    parallel_runs.py       several runs at once on one cluster, with one recording
    recording_client.py    clients that record every call
    synchronous_worker.py  a thread with a synchronous client, for the same workloads
    retry_log.py           the writes that a client had a reason to send again
    background_load.py     additional load that is measured but not checked
    progress_log.py        prints faults and their effect on clients during the run
    resolve_unknown.py     queries the outcome of writes that were not acknowledged
    output_files.py        the report, the recording and the schedule of a run

What the clients do, and what must be true of their results, is in `chaos/workloads`; the faults are in `chaos/nemesis`.
"""
