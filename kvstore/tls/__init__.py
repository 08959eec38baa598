"""Certificates, as nodes and clients share them. `docs/operate/tls.md` is the manual.

`pem.py` reads the files, `certificates.py` makes TLS contexts of them, and `failures.py` explains failed handshakes.
`channels.py` and `https.py` connect to nodes, and `grpc_check.py` tries whether gRPC accepts a node's certificates.
`python_channel.py` is gRPC without grpcio's core, on `http2.py`. `fork_handlers.py` starts that core in a node.
`authority.py` makes certificates, and `certificate_folder.py` writes
them; only these two need the package `cryptography`. `credentials.py` has the password or token that clients, offline
leaders and joining nodes send.
"""
