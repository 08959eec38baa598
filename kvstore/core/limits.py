"""Limits that all nodes and clients share. Keyspaces may change those that are marked so."""

KEY_BYTES_MAX = 480
"""LMDB allows keys of 511 bytes; the rest is for kvstore's prefixes."""

VALUE_BYTES_DEFAULT = 1 << 20
"""A keyspace may choose another limit, up to VALUE_BYTES_MAX."""

VALUE_BYTES_MAX = 15 << 20

ELEMENT_BYTES_MAX = 64 << 10
"""The largest element of a set, and the largest value of a register in a map (`kvstore.crdt`)."""

REQUEST_BYTES_MAX = 16 << 20
"""The largest message from a client, and the largest page of a response."""

MERGED_PARTITIONS_MAX = 64
"""A leader merges a page of a scan from at most this many partitions, so that its step stays short."""
MERGED_VALUES_BYTES_MAX = 1 << 20
"""It does so only if their first values together have at most this size."""
MERGED_PAGE_ROWS = 500
MERGED_PAGE_BYTES = 64 << 10
"""The size of the first page of a scan, over all its partitions."""
RECORD_BYTES_MAX = 3 * REQUEST_BYTES_MAX
"""The largest size of one key's siblings in a response: each side of a partitioned network may have accepted up to
the limit of a replica.
"""

PARTITIONS_DEFAULT = 8
SHARED_PARTITIONS_MAX = 131_072
"""Partitions in leader mode, of all keyspaces together. A restart and a snapshot take time in proportion to them."""
PARTITIONS_MAX = 4096
"""No keyspace can have more. How many a new one may have is a setting: `limits.keyspace_partitions_max`."""
REPLICAS_DEFAULT = 3

TTL_MS_MAX = 10 * 365 * 86_400_000
"""The longest time to live of a value: ten years."""

OUTCOME_WINDOW_MS = 15 * 60 * 1000
"""How long the outcome of a write is stored, in hybrid time of its partition. Users are guaranteed 10 minutes."""
HELD_OUTCOME_BYTES_MAX = 1 << 30
"""Of the outcomes that a replica keeps for longer because another one is away: at least 20 million writes."""
