"""Certificates, as nodes and clients share them. `docs/tls.md` is the manual.

`pem.py` reads the files, `certificates.py` makes TLS contexts of them, and `failures.py` explains failed handshakes.
`authority.py` makes certificates; no other module needs the package `cryptography`. `credentials.py` has the
password or token that clients, offline leaders and joining nodes send.
"""
