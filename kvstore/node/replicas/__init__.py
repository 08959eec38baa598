"""The replicas of a node: how they are found, opened, run and removed.

kinds.py              names for the kinds of replicas
registry.py           finds the open replicas, and passes them messages
replica_lifecycle.py  opens and closes them as the metadata assigns them
replica_factory.py    creates them from their rows
closed_replicas.py    those that are on disk but not open, and their deletion
kept_replicas.py      those of a disk that was rolled back
recovery_index.py     which ones may have been on a lost disk
raft_group.py         the base of all Raft replicas
log_compaction.py     when a Raft replica cuts its log
member_changes.py     how a Raft leader changes the members of its group
write_gathering.py    when replicas propose their collected writes
alarms.py             their timers
space_reclaimer.py    frees their disk space
archive_trimmer.py    limits their feed archives
"""
