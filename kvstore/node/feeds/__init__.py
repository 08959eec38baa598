"""Change feeds: clients that watch a partition get its changes from here.

Start with `watchers.py`, which holds requests until there are changes; `watched_log.py` finds the partitions that have
some, and `change_search.py` those that a request wants. `leader_feed.py` reads the changes from the log of a Raft
group, `causal_feeds.py` from that of a leaderless or multileader replica. When such a replica moves, `feed_copy.py`
brings the new one the end of the old feed, which `feed_history.py` holds. `expiry_feed.py` adds the values that expire.
`decoded_entries.py` and `examined_keys.py` have the caches. `first_readers.py` starts the retention of a feed.
`later_removals.py` reads ahead for old puts whose keys are gone.
"""
