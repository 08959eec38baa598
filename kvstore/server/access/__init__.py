"""Access control: every listener of a node gets a `Caller` from the gate, and every request is checked against it.

Start reading at `gate.py`.

    authentication.py  credentials, and the user that they prove
    passwords.py       hashes of passwords and tokens; password_checks.py queues and caches the checks
    root_password.py   the password of root from a file on the node
    caller.py          the rights of one user
"""
