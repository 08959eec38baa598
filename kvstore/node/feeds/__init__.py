"""Change feeds: clients that watch a partition get its changes from here.

Start with `watchers.py`, which holds requests until there are changes. `leader_feed.py` reads the changes from the
log of a Raft group, `causal_feeds.py` from that of a leaderless or multileader replica.
"""
