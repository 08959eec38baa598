"""Prometheus metrics of a node.

Start reading at `node_metrics.py`. It has the counters that the server updates, and reads all other values from the
node at each scrape. `mode_metrics.py` adds the metrics of replicas in the other modes, transactions and conflicts.
"""
