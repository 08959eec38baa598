"""Connections between the nodes of a cluster.

peer_connections.py  framed TCP between nodes
outgoing.py          the connections on which this node sends to one peer
dialling.py          connects to one of the addresses of a peer
duplicate_nodes.py   refuses a copy of a member that runs
joining.py           asks a member to admit this node
"""
