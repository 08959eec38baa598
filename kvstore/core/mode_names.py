"""Other names of the replication modes. They are accepted from users; nodes and stored data know only our own."""

MODE_ALIASES = {"leader-follower": "leader", "single-leader": "leader", "multi-leader": "multileader"}
