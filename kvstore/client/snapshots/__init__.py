"""Reads of many keys at one instant, for the blocking client.

partitions.py       fixes an instant, and reads partitions as of it from any replica
whole_keyspaces.py  reads keyspaces at one instant for longer than the history lasts, for exports
changed_keys.py     follows their feeds for that
copied_rows.py      keeps their rows in a temporary file
"""
