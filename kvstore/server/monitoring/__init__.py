"""The logs and metrics of a node.

logs.py              log file and format
event_log.py         logs each change of the cluster once
failed_requests.py   logs requests that show a fault in a client or a node
request_sample.py    finds the busiest keys and clients
metrics.py           Prometheus metrics
keyspace_metrics.py  those with the names of keyspaces
backup_metrics.py    those of scheduled backups
split_metrics.py     those of the split of a keyspace
"""
