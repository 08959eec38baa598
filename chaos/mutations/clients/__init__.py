"""Rules of what clients use: sessions, watches, locks, documents and the Redis port."""
