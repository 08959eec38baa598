"""Requests to a node: their messages, their admission, and their way to a replica or to another node."""
