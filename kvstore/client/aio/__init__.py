"""The calls on keys, for asyncio. The blocking client in `kvstore.client.sync` runs them on a thread of its own.

`data_space`                    the reads, writes, scans and transactions of a space
`view`                          keyspace, prefix, codec and options: what each public object holds and passes on
`batch`                         writes sent together
`conditions`                    `if_version` and `if_absent` in the modes leaderless and multileader
`leaderless_conditions`         the same in a leaderless keyspace that has transactions
`causal_edits`, `crdt_edits`    expiry and increments in the modes leaderless and multileader
`expiry_decision`               what `expire` does to siblings
`edits`, `range_delete`         atomic edits of one key, hashes and sets; deleting many keys
`claims`                        the prefixes that only documents or a queue may write
`transaction`, `joined_call`    transactions; the block in which a joined function runs
`causal_transaction`            transactions at the level `causal`
`locked_update`                 the attempts of `update` that are transactions
`crdt_values`, `conflicts`      handles of CRDTs; values that were dropped in conflicts
`watch`                         streams of changes
"""
