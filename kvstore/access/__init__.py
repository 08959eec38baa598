"""Users, roles and tokens: the data that group 0 replicates, and the rules for its changes.

`state.py` has the data, `actions.py` changes it, and `reports.py` shows it to clients. `rights.py` decides what the
grants of a role allow.
"""
