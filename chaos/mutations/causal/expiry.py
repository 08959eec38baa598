"""Rules of expiry in the modes leaderless and multileader: siblings, transactions and CRDTs."""

from typing import Any

from chaos.mutations.patching import Rule, replace_with, return_false, wrap_with
from kvstore.client.aio import causal_edits
from kvstore.core.crdt import expiry
from kvstore.replication.leaderless import writes
from kvstore.replication.multileader import tombstone_gc
from kvstore.replication.multileader.expired_crdts import ExpiredCrdts


def _drop_tombstones(build_versions: Any) -> Any:
    return lambda siblings: build_versions(
        siblings if len(siblings) == 1 else [each for each in siblings if each.value]
    )


async def _leave_to_plain_write(tx: Any, route: Any, key: bytes, edit: Any, deadline: float) -> None:
    return None


def _end_round_at_once(self: ExpiredCrdts, replica: Any) -> None:
    self._confirmed_until = self._round_began or self._confirmed_until
    self._round_began = None


def _forget_creation(merged_entry: Any) -> Any:
    return lambda entries: merged_entry(entries)._replace(created=0)


RULES = (
    Rule(
        "expired-sibling-hides-older",
        "The newest sibling stays as a tombstone after its expiry, while an older one lives.",
        wrap_with(tombstone_gc, "build_versions", _drop_tombstones),
        mode="multileader",
    ),
    Rule(
        "expire-keeps-siblings-hidden",
        "A change of the expiry does not make a value the newest whose newer sibling is gone.",
        replace_with(causal_edits, "_has_hidden_values", return_false),
        mode="leaderless",
    ),
    Rule(
        "expire-is-a-transaction",
        "In a leaderless keyspace with transactions, a change of the expiry is one of them.",
        replace_with(causal_edits, "_expire_in", _leave_to_plain_write),
        mode="leaderless",
    ),
    Rule(
        "expired-crdts-wait",
        "A leader deletes an expired CRDT only when it has all earlier writes of the other leaders.",
        replace_with(ExpiredCrdts, "_end_round_if_complete", _end_round_at_once),
        mode="multileader",
    ),
    Rule(
        "expired-crdts-are-fetched",
        "A coordinator fetches the other records before it removes the content of an expired CRDT.",
        replace_with(writes, "has_expired", return_false),
        mode="crdt",
    ),
    Rule(
        "counter-parts-expire",
        "A part of a counter that was added before the expiry does not count after the key is created again.",
        wrap_with(expiry, "_merged_entry", _forget_creation),
        mode="crdt",
    ),
)
