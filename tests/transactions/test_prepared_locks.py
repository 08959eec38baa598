"""The indexes of prepared transactions give the same answers as a search through all of them."""

from random import Random

import pytest

from kvstore.core.ranges import is_within
from kvstore.data_model.commands import Command, Kind
from kvstore.transactions.locks import Prepared, PreparedLocks

KEYS = [bytes([letter]) for letter in b"abcdefghijklmnop"]


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.detects("writes-are-held")
def test_locked_keys_and_ranges(seed):
    rng, locks = Random(seed), PreparedLocks()

    def some_range():
        return rng.choice([b"", *KEYS]), rng.choice([b"", *KEYS])

    for number in range(1, 100):
        if len(locks.prepared) > rng.randrange(4):
            locks.remove(rng.choice(list(locks.prepared)))
        else:
            writes = [Command(0, Kind.PUT, key) for key in rng.sample(KEYS, 2) if not locks.writer_of(key)]
            ranges = [some_range() for _ in range(rng.randrange(3))]
            locks.add(Prepared(1, number, 1, number, rng.sample(KEYS, 2), ranges, writes))
        held = locks.prepared.values()
        written = {command.key: each.timestamp for each in held for command in each.writes}
        for key in KEYS:
            is_read = any(key in each.reads or any(is_within(key, *span) for span in each.ranges) for each in held)
            assert locks.blocks_write(key) == (key in written or is_read)
        span, until = some_range(), number - rng.randrange(5)
        assert locks.writes_in(*span, until) == any(
            is_within(key, *span) and at <= until for key, at in written.items()
        )
