"""What a node tells operators and orchestrators about itself. These modules change no data.

document.py           the fields of the status report
report.py             builds that report from its sections
sections.py           the sections, which use the parts below
replicas.py           one entry for each replica
sizes.py              the sizes of its replicas, which are measured on request
totals.py             sums over all replicas: hints, conflicts, transactions
future_timestamps.py  keyspaces whose timestamps a wrong clock has advanced
offline_leaders.py    what offline leaders lack, and why their writes wait
members.py            the members of the cluster, and the replicas that move
splits.py             the split of a keyspace: how long its pause lasts, and whether it was cancelled lately
held_feeds.py         consumer groups for which a keyspace keeps much of its feed
short_feeds.py        keyspaces whose change feeds are shorter than their retention
time_ahead.py         how far the time of leader mode is ahead of the wall clock
health.py             the problems that keep a node from being healthy
overload.py           says that requests wait or are refused
leader_zone.py        why the setting for the zone of the leaders has no effect
readiness.py          whether a node should get requests

Of the node's packages, it may use `config`, `step`, `peers`, `raft`, `leader`, `causal`, `multileader`, `leaderless`,
`metadata`, `replicas`, `upkeep`, `feeds`, `requests`, `members` and `split`.
"""
