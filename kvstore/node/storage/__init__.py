"""How a node uses its disk.

    flush_scheduler.py    when applied values are written        scrubber.py   search for damaged rows
    snapshot_transfer.py  states sent to and from other nodes    amortized.py  sorts and frees in small steps
    rolling_snapshot.py   a state that changes while it is sent  snapshot_parts.py  its parts, throttle and history
    pacer.py              pauses between the slices of a flush or of an archive
    rollback.py           detects a disk that is an older copy, and lets its replicas recover
    orderly_stops.py      lets replicas without a single leader keep their actors over a restart
    lost_writes.py        committed writes that the cluster lost commit_record.py  how far logs were committed
    disk_health.py        keeps leaders away from disks that are full or have stalled
    disk_space.py         how much more the disk can take        quota_meter.py  sizes of keyspaces with a quota

Start with `flush_scheduler.py`; the others are independent of each other.
"""
