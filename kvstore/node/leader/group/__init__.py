"""The Raft group that replicates partitions in leader mode."""
