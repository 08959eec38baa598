"""The gRPC services of `coordination.proto`: what the Python client does by itself, as unary calls for other languages.

dispatch.py      registers the services, and imports their code at the first call
sessions.py      reads and writes with a session token
locks.py         locks with fencing numbers
transactions.py  interactive transactions
"""
