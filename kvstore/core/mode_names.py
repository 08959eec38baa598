"""The replication modes as users name them, and as messages advise on them."""

MODE_ALIASES = {"leader-follower": "leader", "single-leader": "leader", "multi-leader": "multileader"}
"""They are accepted from users; nodes and stored data know only our own names."""


def transaction_advice(mode: str) -> str:
    """Return the advice for a transaction or conditional write that a leaderless or multi-leader keyspace refuses."""
    if mode == "multileader":
        return (
            'ask for level="causal" (not with conflicts=lww), at which two leaders may both succeed during a fault, or '
            "use a keyspace with a leader"
        )
    return (
        "enable transactions for the keyspace (keyspace alter --transactions; it needs conflicts=siblings), or use a "
        "keyspace with a leader"
    )
