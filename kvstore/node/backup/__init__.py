"""The part of a node in backups and restores. `kvstore.client.backup` describes the whole procedure.

    service.py   answers the requests, and counts their bytes
    sources.py   reads pages and logs of a replica, in each mode
    loading.py   writes restored records to a multileader or leaderless replica

A node keeps no state for a backup, so a backup continues at another replica, or after a restart.
"""
