"""Rules for edits of keys, their replies, and the events of values that expire."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, replace_with, wrap_with
from kvstore.client.aio import data_space
from kvstore.crdt import maps
from kvstore.data_model import edits, typed_values
from kvstore.node.feeds.expiry_feed import ExpiryFeed
from kvstore.node.leader.rows import mvcc_store
from kvstore.node.leader.rows.mvcc_store import PartitionRows
from kvstore.node.leader.state import edit_commands, write_batches
from kvstore.node.leader.state.edit_replies import EditReplies


def _without_expiry(apply_edit: Callable[..., edits.Edited]) -> Callable[..., edits.Edited]:
    return lambda *args, **options: apply_edit(*args, **options)._replace(expires=0)


def _one_too_many(drop_answered: Callable[..., None]) -> Callable[..., None]:
    return lambda self, client, answered_below: drop_answered(self, client, answered_below + 1)


def _forget_recent(freeze: Callable[..., None]) -> Callable[..., None]:
    def broken(self: EditReplies) -> None:
        freeze(self)
        self._queue.clear()

    return broken


def _for_any_key(find: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, timestamp, key: self._recent.get(timestamp) or find(self, timestamp, key)


RULES = (
    Rule(
        "edits-keep-the-expiry",
        "An increment, an append and a change of a hash or set keep the expiry of the key.",
        wrap_with(edits, "apply_edit", _without_expiry),
    ),
    Rule(
        "replies-wait-for-their-client",
        "The reply to an edit is kept until its client has confirmed it.",
        wrap_with(EditReplies, "drop_answered", _one_too_many),
    ),
    Rule(
        "replies-are-flushed",
        "Replies that their clients have not confirmed are flushed with the state.",
        wrap_with(EditReplies, "freeze", _forget_recent),
    ),
    Rule(
        "replies-belong-to-their-key",
        "A retry gets the reply to an edit only if it names the same key.",
        wrap_with(EditReplies, "find", _for_any_key),
    ),
    Rule(
        "redone-deletions-are-unconditional",
        "After an interrupted flush, an edit that has deleted its key deletes it again, whatever the key holds.",
        replace_with(write_batches, "redo_edit", edit_commands._execute),
    ),
    Rule(
        "crdt-update-keeps-expiry",
        "The update of a CRDT keeps the expiry of its key.",
        replace_with(mvcc_store, "keeps_expiry", lambda update: False),
    ),
    Rule(
        "updates-choose-their-expiry",
        "An update of a key that expires is refused unless the call says what becomes of the expiry.",
        replace_with(data_space, "keeps_expiry", lambda info, key, expires, ttl, keep_ttl: bool(keep_ttl)),
    ),
    Rule(
        "marked-strings-are-escaped",
        "A string that begins like a hash or a set is stored escaped.",
        replace_with(typed_values, "escape", lambda plain: plain),
    ),
    Rule(
        "excerpts-need-sorted-sets",
        "A set whose elements a client has put out of order is unpacked as a whole, as by every other replica.",
        replace_with(maps, "is_ascending", lambda names: True),
    ),
    Rule(
        "replaced-values-expire-first",
        "A value that expired before the next write of its key has an event, also for a watch that lags.",
        replace_with(ExpiryFeed, "_expired_before", lambda self, row, watermark: ()),
    ),
    Rule(
        "removed-expirations-are-reported",
        "A watch whose expirations were removed from the history ends with FeedCompacted.",
        replace_with(PartitionRows, "removed_expiry", 0),
    ),
)
