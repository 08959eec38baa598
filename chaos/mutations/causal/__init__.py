"""Rules of the modes leaderless and multileader, and of the values that they merge."""
