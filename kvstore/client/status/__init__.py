"""The state of a whole cluster, for administration, the command line and the console.

`status_reports`  asks all nodes for their reports
`cluster_view`    combines them
`request_rates`   computes rates and latencies from their counters
`convergence`     waits until the replicas agree
"""
