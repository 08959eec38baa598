"""The asyncio client. The blocking client in `kvstore.client.sync` runs it on a thread of its own.

`client`, `space`, `session`    a cluster; a keyspace or a prefix; a space with session guarantees
`data_space`                    the reads, writes, scans and transactions of a space: its base class
`view`                          keyspace, prefix, codec and options: what each public object holds and passes on
`batch`                         writes sent together
`conditions`                    `if_version` and `if_absent` in the modes leaderless and multileader
`leaderless_conditions`         the same in a leaderless keyspace that has transactions
`causal_edits`, `crdt_edits`    expiry and increments in the modes leaderless and multileader
`expiry_decision`               what `expire` does to siblings
`edits`, `range_delete`         atomic edits of one key, hashes and sets; deleting many keys
`transaction`, `joined_call`    transactions; the block in which a joined function runs
`causal_transaction`            transactions at the level `causal`
`locked_update`                 the attempts of `update` that are transactions
`documents`, `document_search`  typed values with indexes; the rounds of `find`, `page` and `count`
`document_checks`               the refusals of queries that need to see stored values
`document_entries`              the index entries that a write of documents changes
`document_indexes`              creating, rebuilding and dropping an index
`document_batches`              many documents in each transaction, for `put_many` and a backfill
`parameters`                    a parameter server: arrays to which workers add
`crdt_values`, `conflicts`      handles of CRDTs; values that were dropped in conflicts
`cluster_admin`, `split_admin`  changes of the members; more partitions for a keyspace
`access_admin`                  users, roles and tokens
`keyspace_sizes`                the sizes of keyspaces, which the nodes measure
`watch`, `group_watch`          streams of changes, for one consumer or a group
`group_leases`                  the owners and positions of a consumer group's partitions
`group_progress`                the time up to which a consumer has handled each partition
`group_lag`                     the list of consumer groups, with how far each is behind
`group_subscription`            the check that the consumers of a group watch the same keys
"""
