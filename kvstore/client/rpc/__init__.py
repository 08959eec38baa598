"""The client's engine: batches operations by partition, sends them to the right node, and retries.

the whole     `runtime`: creates the other components, closes them, and resets them after a fork
batches       `request_batch`, `write_requests`, `read_requests`, `request_modes`; `batching` fills them
sending       `dispatcher`, `connection_pool`, `connection`, `in_flight_limit`, `window`
failover      `silence`, `spare_sessions`, `admin_attempts`, `session_admin_calls`
direct calls  `direct_calls`, `direct_channel`, `direct_protocols`: the thread of a synchronous caller does the I/O
decisions     `routing`, `proximity`, `retry_policy`, `request_timeouts`, `write_attempts`, `slow_coordinator`
transports    `transport` (the interface), `grpc_transport`, `framed_transport`, `transfers`
other calls   `bulk`, `scan`, `page_merger`, `long_polls`, `replica_reads`, `chosen_node`
sessions      `session_state`; `seen_positions` for clients without one
"""
