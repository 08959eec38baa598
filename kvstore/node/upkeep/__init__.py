"""The background work on a node's disk: flushes, space, quotas, scrubs, and disks that are older copies.

Writing and deleting rows:

    flush_scheduler.py  decides when applied values are written; start here
    space_reclaimer.py  deletes old versions and expired values, and cuts old logs
    log_sweeper.py      deletes the entries that were cut off a log
    archive_trimmer.py  limits the feed archives

Space:

    write_admission.py  refuses the writes that could not be stored
    disk_space.py       measures how much more the disk can take
    quota_meter.py      measures the sizes of keyspaces, on the replicas that `replica_condition.py` accepts
    size_reading.py     decides whether a measured size still holds
    quota_reports.py    adds up the measurements of all nodes, for keyspaces with hash tags
    growth.py           estimates whether a write grows a keyspace that is at its quota

Damage:

    disk_health.py      keeps leaders away from disks that are full or have stalled
    scrubber.py         searches for damaged rows; `damage_reports.py` reports them until they are repaired
    stored_keys.py      reads the keys of a damaged disk, for a salvage
    salvaged_rows.py    combines the replicas of a partition that were found on several such disks

Disks that are older copies:

    rollback.py         detects them, by the write sequences that `storage/peer_disks.py` stores
    older_disk.py       lets their replicas recover
    lost_writes.py      sets aside committed writes that the cluster has lost

Of the node's packages, it may use `config`, `step`, `peers`, `storage`, `raft`, `leader`, `causal`, `multileader`,
`leaderless`, `metadata`, `old_data` and `replicas`.
"""
