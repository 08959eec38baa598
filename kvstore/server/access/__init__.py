"""Access control: every listener of a node gets a `Caller` from the gate, and every request is checked against it.

Start reading at `gate.py`.

    authentication.py  credentials, and the user that they prove
    caller.py          the rights of one user
"""
