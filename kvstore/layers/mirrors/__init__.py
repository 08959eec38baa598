"""Mirrors: `mirror` keeps a local copy of keys current with a watch, and `mirror_state` has its content.

The layer stores no keys, so it has no `layout.py`.
"""
