"""The gRPC port: what all its services share. The calls for other languages are in `kvstore.gateway.grpc_services`.

handlers.py        adds methods to the server, and finds their handlers
gathering.py       lets waiting calls start together
late_calls.py      refuses those that have waited for too long
admission.py       finds the caller of each call, and counts connections
options.py         limits and keepalive of the server
full_port.py       warns while it refuses new connections
errors.py          statuses, error details and deadlines
draining.py        shutdown without failed calls
health.py          health checks
session_stream.py  the stream that carries the session of a Python client, or its direct connection
"""
