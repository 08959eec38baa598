"""Documents: typed values whose indexes change in the same transaction.

`documents`, `search`  the calls; the rounds of `find`, `page` and `count`
`causal`               the same collection in a keyspace without a leader
`entries`              the index entries that a write changes
`indexes`              creating, rebuilding and dropping an index
`claiming`             the claim of a collection, and the check of indexes that were built without one
`batches`, `clearing`  many documents in each transaction, for `put_many` and a backfill; the steps of `clear`
`checks`, `refusals`   the mistakes in queries that only stored values show
`schema`, `query`      from arguments to a query; the indexes that can answer it
`pages`                a page and its cursor
`stored_rows`          the writes of `import` and the console, which know only stored keys
`listing`              the collections of a keyspace
`layout`               all kinds of stored keys
`document_format`                                 the stored form of a document; `kvstore.indexing` has that of an index
`field_types`, `field_forms`                      how the values of a field compare; their forms in JSON
`json_documents`, `json_schema`, `json_values`    the same calls for callers that have JSON text and no type
"""
