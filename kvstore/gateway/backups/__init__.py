"""Scheduled backups: the nodes carry out the schedule that `kvstore backup schedule` has stored in the cluster.

Each node reads the schedule every few seconds, if its keyspace exists. When a backup is due, one node takes a lease by
compare-and-set, and starts a worker process, which takes the backup and prunes the target. The worker is an ordinary
client whose calls pass through a socket pair to its node. So it needs neither a password nor a certificate, and ends
when the node does.

The lease only saves work. Two backups at once write different folders, and a prune spares running backups.

    scheduler.py   the loop of a node: reads the schedule, holds the lease, records the result
    turns.py       which node runs when, and the state after each event (pure)
    status.py      the schedule in the status report (pure)
    launcher.py    starts a worker, and serves its calls
    worker.py      the worker process
    messages.py    the messages between the two
"""
