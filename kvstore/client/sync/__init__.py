"""The synchronous client: classes that run the asynchronous ones of `kvstore.client.aio` on a thread.

Most modules are generated, and say so in their first line. Written by hand are `client`, `loop_thread`,
`exclusive_runner`, `mapping`, `space_handle` and `transaction_items`. `tools/sync_client.py` writes the others.
"""
