"""Layer 0, shared by all others: ids, clocks, versions, commands, records and errors. No I/O, clock or randomness.

ids.py                    ids, terms, indexes and instants, each of its own type
errors.py                 all errors, and whether the write may have happened
request_failures.py       confines an unexpected exception to its request
limits.py                 limits that nodes and clients share
mode_names.py             other names of the replication modes
hybrid_clock.py           timestamps of the hybrid logical clock
causality.py              dots, contexts and siblings of a key
renewals.py               changes of the expiry of siblings
vector_clocks.py          contexts as people read them, with the names of nodes
dropped_values.py         values that lost against a concurrent write, or were refused
versions.py               version tokens, for compare-and-set and as context
voter_status.py           whether a replica is complete, or has to recover first
session_token.py          the writes that a session has seen, as a token
short_vectors.py          multileader positions without former writers
token_text.py             the text form of tokens and cursors
commands.py               writes of clients to a partition, their results, and log entries
transaction_messages.py   the same for transactions
edits.py                  atomic changes of one key: increments, expiry, hashes and sets
typed_values.py           the stored form of hashes and sets
vectors.py                vectors of floats, and their sums
format_levels.py          which rows and log entries a cluster may write
log_entries.py            Raft's persistent records: entries, their payload, hard state
change_feed.py            changes for watches, cursors, and the replicas that a watch reads from
nesting.py                decodes logged batches whose surplus fields are nested deeply
checksummed.py            the envelope of everything that is written to disk
ranges.py                 key ranges
page_merger.py            merges the pages of partitions for a scan
text_format.py            bytes and names in messages; durations and sizes as text
crdt/                     conflict-free replicated data types: counters, sets, maps …
merge_functions/          user-defined functions that combine concurrent values
"""
