"""Serves the requests for a partition in leader mode."""
