"""Fault injection for tests. Imported only by a node whose configuration sets `testing.faults`.

Start reading at `injector.py`. It receives the wanted faults (proto/kvstore/v1/testing.proto) and applies them by
replacing the node's connections, clock, disk functions and environment.

    injector.py            applies a set of faults; wrong clocks
    message_faults.py      lost, late, repeated and corrupted messages; frames between nodes
    client_faults.py       gRPC calls of clients, and their sessions over gRPC and framed TCP
    disk.py                slow or failing fsync, full disk; points at which the process is killed or a thread sleeps
"""
