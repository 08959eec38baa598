"""The measured stores: kvstore and its peers.

kvstore_cluster.py, *_peer.py         start and stop the servers of a store
*_load.py, kvstore_transactions.py    its load generator, which is a separate process
worker_clients.py                     its ordinary synchronous client, for `bench compare --workers`
http2.py, hpack.py, etcd_messages.py  a gRPC client that is cheap enough not to slow etcd down
"""
