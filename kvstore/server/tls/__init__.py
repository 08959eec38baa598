"""TLS of a node. `NodeTls` in `node_tls.py` has the certificates, and opens listeners (`listener.py`).

`origin.py` describes the other end of a connection, and `grpc_relay.py` puts TLS in front of the gRPC server.
"""
