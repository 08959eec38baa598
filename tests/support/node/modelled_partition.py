"""A partition that takes writes without a log of Raft, beside a model of what it must contain."""

from kvstore.clocks.hybrid_clock import COUNTER_BITS
from kvstore.core.ids import Index, Term
from kvstore.data_model.commands import Command, EntryPayload, Kind, batch_of, encode
from kvstore.data_model.log_entries import Entry
from tests.support.node.crashing_state import Replica
from tests.support.node.partition_model import PartitionModel


class Partition:
    """A replica and its model. Each entry takes a millisecond."""

    def __init__(self):
        self.replica, self.model, self.log, self.sequence = Replica((255, 100_000)), PartitionModel(), [], 0

    @property
    def state(self):
        return self.replica.state

    def write(self, keys, value=b"v", ttl_ms=0):
        kind = Kind.DELETE if value is None else Kind.PUT
        commands = [Command(self.sequence + n, kind, key, value or b"", ttl_ms=ttl_ms) for n, key in enumerate(keys, 1)]
        self.sequence += len(keys)
        index = Index(len(self.log) + 1)
        payload = EntryPayload((10**9 + index) << COUNTER_BITS, [encode(batch_of(1, 0, commands))])
        self.log.append(Entry(Term(1), index, encode(payload)))
        self.model.apply(self.log[-1])
        self.replica.apply(self.log[-1])

    def crash(self):
        self.replica.crash(survives=True)
        for entry in self.log[self.state.applied.index :]:
            self.replica.apply(entry)

    def pages(self, start=b"", end=b"", limit=0, keys_only=False, as_of=0, may_be_empty=True):
        while True:
            rows, upto = self.state.rows.page(start, end, limit, 1 << 20, keys_only, as_of, may_be_empty=may_be_empty)
            yield rows
            if not upto:
                return
            assert upto > start and (rows or may_be_empty)
            start = upto
