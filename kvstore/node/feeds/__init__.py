"""Change feeds: clients that watch a partition get its changes from here. Start with `feed.py` and `watchers.py`.

Answering requests:

    watchers.py           holds requests until there are changes
    watched_log.py        finds the partitions that new entries have changed
    watched_partition.py  finds the waiting requests that these changes match
    change_search.py      finds the changes for a request that is behind
    examined_keys.py      lets such searches skip what others have read
    first_readers.py      starts the retention of a feed
    group_holds.py        extends it for consumer groups, running or not
    dropped_groups.py     deletes the state of consumer groups whose keyspace was dropped

Reading changes from a log:

    feed.py               the interface of all feeds, and its terms
    leader_feed.py        leader mode, with `log_reader.py` and `later_removals.py`
    expiry_feed.py        adds the values that expire, with `expiry_watermark.py`
    causal_feeds.py       the base of `leaderless_feed.py` and `multileader_feed.py`
    decoded_entries.py    a cache of decoded entries

Keeping feeds through moves, splits, and lost or full disks:

    feed_recovery.py      the rule for a replica that lacks a part of its feed; start here
    feed_peers.py         how long it waits for which peers, and when it has room
    archive_copy.py       fetches that part in leader mode, from `archive_source.py`
    archive_moves.py      lets moves wait for that
    archive_retentions.py tells the archives how far back they are kept
    feed_copy.py          fetches it in the other modes, from `feed_source.py`
    missed_writes.py      adds the writes that a leaderless source has missed
    feed_delivery.py      adds those of a leaderless replica that was rebuilt while its node was away
    split_feeds.py        divides a parent's feed among its children

Of the node's packages, it may use `step`, `peers`, `storage`, `leader`, `causal`, `multileader`, `leaderless`,
`metadata`, `replicas` and `upkeep`.
"""
