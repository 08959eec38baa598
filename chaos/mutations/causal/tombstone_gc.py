"""Rules of tombstone collection: all replicas must agree, and older records are rejected afterwards."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from chaos.mutations.patching import Rule, do_nothing, replace_with, wrap_with
from kvstore.replication.leaderless import tombstone_gc
from kvstore.replication.leaderless.anti_entropy.merkle_exchange import Comparison, Steps
from kvstore.replication.leaderless.anti_entropy.scheduler import ExchangeScheduler
from kvstore.replication.leaderless.gc_epochs import GcEpochs
from kvstore.replication.leaderless.messages import Repair, Voted
from kvstore.replication.leaderless.reads import QuorumReads
from kvstore.replication.leaderless.state import ReplicaState
from kvstore.replication.leaderless.tombstone_gc import TombstoneCollector
from kvstore.replication.leaderless.write_acks import ReplicatedRecords


def _accept_old_records(self: GcEpochs, gc_epoch: int) -> bool:
    return not self.needs_floor


def _ignore_rejections(on_voted: Callable[..., None]) -> Callable[..., None]:
    def broken(self: TombstoneCollector, replica: Any, now: Any, sender: Any, vote: Voted, out: Any) -> None:
        count = len(self._round.keys) if self._round is not None else 0
        on_voted(self, replica, now, sender, msgspec.structs.replace(vote, agreed=list(range(count)), why=""), out)

    return broken


def _skip_floor(init: Callable[..., None]) -> Callable[..., None]:
    def broken(self: GcEpochs, voted: int, collected: int, *, needs_floor: bool) -> None:
        init(self, voted, collected, needs_floor=False)

    return broken


def _keep_old_records(self: ReplicatedRecords, replica: ReplicaState) -> None:
    self.gc_epoch = replica.gc_epochs.voted_on_disk


def _renew_gc_epoch_only(send: Callable[..., None]) -> Callable[..., None]:
    def broken(self: ExchangeScheduler, now: Any, exchange: Any, request: Any, out: Any) -> None:
        if isinstance(request, Repair):
            request = msgspec.structs.replace(request, gc_epoch=self._ours.gc_epoch)
        send(self, now, exchange, request, out)

    return broken


def _read_all_first(self: Comparison, keys: list[bytes]) -> Steps[None]:
    for each in [(key, record) for key in keys if (record := self._ours.record(key))]:
        yield from self._send([each])


_leaderless_rule = partial(Rule, mode="leaderless")

RULES = (
    _leaderless_rule(
        "old-records-are-dropped",
        "A replica that has collected a tombstone rejects records that may be older.",
        replace_with(GcEpochs, "accepts", _accept_old_records),
    ),
    _leaderless_rule(
        "all-agree-to-forget",
        "A tombstone is collected only when every replica has it.",
        wrap_with(TombstoneCollector, "_on_voted", _ignore_rejections),
    ),
    _leaderless_rule(
        "lost-disk-needs-floor",
        "A replica that lost its disk first learns which records are too old.",
        wrap_with(GcEpochs, "__init__", _skip_floor),
    ),
    _leaderless_rule(
        "lost-rounds-are-skipped",
        "A collector that lost its disk does not repeat the numbers of its rounds.",
        replace_with(tombstone_gc, "_LOST_ROUNDS_MAX", 0),
    ),
    _leaderless_rule(
        "sent-again-is-read-again",
        "Records that are sent again after a vote are read from the store again.",
        replace_with(ReplicatedRecords, "renew", _keep_old_records),
    ),
    _leaderless_rule(
        "repeated-repairs-are-checked",
        "A repair that is repeated with a newer GC epoch has only records that are still current.",
        wrap_with(ExchangeScheduler, "_send_request", _renew_gc_epoch_only),
    ),
    _leaderless_rule(
        "repairs-are-read-late",
        "Each message of a repair has records that were read after the previous one was answered.",
        replace_with(Comparison, "_push", _read_all_first),
    ),
    _leaderless_rule(
        "answers-do-not-outlast-rounds",
        "A read discards responses from before a round of collection.",
        replace_with(QuorumReads, "drop_responses", do_nothing),
    ),
)
