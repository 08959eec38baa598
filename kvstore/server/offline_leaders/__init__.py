"""Both ends of the connection between a cluster and an offline leader.

sync_service.py  the cluster's end, which admits offline leaders
home_cluster.py  the end in the embedded database
sync_streams.py  the stream that both ends use after the handshake
early_writes.py  writes that wait because a clock was ahead
sync_barrier.py  when both ends have each other's writes
sync_progress.py the wait for that, and the report of what is missing
sync_status.py   why the database cannot send its writes
"""
