"""Connections between the nodes of a cluster.

peer_connections.py  framed TCP between nodes
name_resolver.py     looks up the names of peers, and connects to one of their addresses
duplicate_nodes.py   refuses a copy of a member that runs
joining.py           asks a member to admit this node
"""
