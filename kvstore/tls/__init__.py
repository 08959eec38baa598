"""Certificates, as nodes and clients share them. `docs/operate/tls.md` is the manual.

`pem.py` reads the files, `certificates.py` makes TLS contexts of them, and `failures.py` explains failed handshakes.
`https.py` connects to a node's HTTP port. `authority.py` makes certificates, and `certificate_folder.py` writes them;
only these two need the package `cryptography`.
"""
