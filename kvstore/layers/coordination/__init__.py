"""Locks, leases and elections: keys that expire unless their owner renews them.

`lock`       a key with one holder; `acquisition` has the state of one caller
`lease`      keys that live as long as their process
`election`   a lock whose holder announces itself
`owned_key`  creates, renews and deletes one such key, also when responses are lost
"""
