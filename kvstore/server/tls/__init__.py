"""TLS of a node. `NodeTls` in `node_tls.py` reloads the certificates, and opens listeners (`listener.py`).

`node_certificates.py` checks the certificates, `origin.py` describes the other end of a connection, and `grpc_relay.py`
puts TLS in front of the gRPC server.
"""
