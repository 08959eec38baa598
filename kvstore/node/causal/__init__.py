"""What the leaderless and the multileader mode share."""
