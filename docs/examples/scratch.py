"""Keyspaces that exist only while an example runs, so that it never touches others of the cluster."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast
from uuid import uuid4

import kvstore


@contextmanager
def scratch_keyspace(db: kvstore.Client, name: str, mode: str) -> Iterator[kvstore.Space[bytes]]:
    """Create a keyspace with a new name and 8 partitions, and drop it at the end."""
    name = f"{name}-{uuid4().hex[:8]}"
    history_seconds = 3600 if mode == "leader" else None  # a snapshot can be read for this long
    db.create_keyspace(name, mode=cast(kvstore.ReplicationMode, mode), partitions=8, history_seconds=history_seconds)
    try:
        # A multileader read asks one replica, so all of them must have a write.
        yield db.keyspace(name).with_options(write="all" if mode == "multileader" else None)
    finally:
        db.drop_keyspace(name)
