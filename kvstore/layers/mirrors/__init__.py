"""Mirrors: `mirror` keeps a local copy of keys current with a watch, and `mirror_state` has its content."""
