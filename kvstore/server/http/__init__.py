"""The HTTP port of a node."""
