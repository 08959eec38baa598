"""The client's engine: batches operations by partition, sends them to the right node, and retries.

the whole     `runtime`: creates the other components, closes them, and resets them after a fork
shared state  `essentials`, `dialler`, `seen_timestamps`, `forks`
batches       `request_batch`, `write_requests`, `read_requests`; `batching` fills them
sending       `dispatcher`, `connection_pool`, `connection`, `in_flight_limit`, `window`
the cluster   `ring_updater`; `admin_calls`, `admin_attempts`, `session_admin_calls`, `chosen_node`
failover      `silence`, `spare_sessions`; `connection_errors` explains why no node is left
direct calls  `direct_calls`, `direct_channel`, `direct_protocols`: the thread of a synchronous caller does the I/O
decisions     `proximity`, `retry_policy`, `request_timeouts`, `write_attempts`, `slow_coordinator`, `seen_positions`
transports    `transport` (the interface), `grpc_transport`, `framed_transport`, `transfers`
other calls   `bulk`, `scan`, `page_merger`, `sibling_search`, `entry_scan`, `long_polls`, `replica_reads`
"""
