"""The logs and metrics of a node."""
