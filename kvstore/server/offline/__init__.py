"""Both ends of the connection between a cluster and an offline leader.

sync_service.py  the cluster's end, which admits offline leaders
home_cluster.py  the end in the embedded database
sync_streams.py  the stream that both ends use after the handshake
"""
