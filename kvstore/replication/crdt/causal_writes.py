"""A write to a CRDT in the modes leaderless and multileader, where a state has metadata beside its content.

The replica applies its command to `CrdtWrite.content`, which has neither metadata nor expired updates. `with_metadata`
then adds the expiry (`expiry.py`) and what keeps removed counters from returning (`crdt/counter_resets.py`).

An actor's part of a counter is the sum of its additions. A reset stores the parts that a removal has seen, and readers
subtract them. The history of a part names the addition with which its sum began.
"""

from kvstore.clocks.causality import Context, joined
from kvstore.core.format_levels import Feature
from kvstore.core.limits import RECORD_BYTES_MAX
from kvstore.crdt import counter_resets, deltas, updates
from kvstore.crdt.counter_resets import Part, Path, parts_in
from kvstore.crdt.data_types import EMPTY_STORE, Dot, Leaf
from kvstore.crdt.maps import Fields
from kvstore.crdt.state import Refusal, State, Value, apply_update, encode, encode_within_limit
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.crdt import expiry, older_expiry
from kvstore.replication.crdt.causal_records import level_of
from kvstore.replication.crdt.expiry import NEVER, Expiry, ExpiryTimes


class CrdtWrite:
    """One command. `seen` is the context of its client; None stands for all that the replica has."""

    def __init__(
        self, before: State, command: Command, seen: Context | None, dot: Dot, timestamp: int, wall: int
    ) -> None:
        self._before = before
        self._command = command
        self._seen = seen
        self._dot = dot
        self._timestamp = timestamp
        self._wall = wall
        self._edit = edits.decode(command.value) if command.kind == Kind.EDIT else None
        self._histories = before.fields.get(Type.SUM_HISTORY, EMPTY_STORE)
        self._times = ExpiryTimes(before)
        self.content = State(before.seen, self._times.content_at(wall))

    def updated(self) -> State | Refusal:
        """Return the content after an update, or after one of the two edits that CRDTs have."""
        if self._edit is None:
            return apply_update(self.content, self._command.value, self._dot, self._timestamp, self._seen)
        if isinstance(self._edit, edits.Increment):
            addition = Update(Type.COUNTER, Verb.ADD, (self._edit.amount,))
            return apply_update(self.content, updates.encode(addition), self._dot, self._timestamp)
        # The other edit is `Expire`. It leaves the content as it is, and `with_metadata` sets the expiry.
        return State(joined(self.content.seen, dict([self._dot])), self.content.fields)

    def with_metadata(self, after: State, level: int) -> Fields:
        """Return the whole value, given the content after the command and the format level of the keyspace."""
        before = self._before.fields
        if not Feature.CRDT_RESETS.is_at(max(level, level_of(before))):
            entries = before.get(Type.EXPIRY, EMPTY_STORE)
            write = (self._command, self._dot, self._timestamp, self._wall)
            return older_expiry.with_expiry(after.fields, entries, *write, is_created=self.content.is_empty)

        content, seen_parts = self._without_seen_additions(after.fields)
        histories, removed = self._replaced_parts(content)
        removed += seen_parts + self._times.expired_parts(self._wall)
        resets = before.get(Type.RESET, EMPTY_STORE)
        resets = counter_resets.with_reset(resets, removed, histories, self._dot, self._timestamp)

        register = self._expiry_after(content, joined(after.seen, dict([self._dot])), histories) if content else {}
        fields = {**content, **register, Type.SUM_HISTORY: histories, Type.RESET: resets}
        return {kind: store for kind, store in fields.items() if store}

    def encode_within_limit(self, after: State, bytes_max: int) -> Value | Refusal:
        """Encode the whole value. Only its content counts towards the limit, so a removal always makes room."""
        value = encode_within_limit(after, 0, RECORD_BYTES_MAX)
        may_grow = self._command.kind != Kind.DELETE and not isinstance(self._edit, edits.Expire)
        if isinstance(value, Refusal) or len(value.data) <= bytes_max or not may_grow:
            return value

        content = State(after.seen, ExpiryTimes(after).content)
        limited = encode_within_limit(content, len(encode(self.content)), bytes_max)
        return limited if isinstance(limited, Refusal) else value

    # ── counters ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _without_seen_additions(self, content: Fields) -> tuple[Fields, list[Part]]:
        """Handle the parts that have survived a removal because they have grown since its client read them.

        Return the content that is left, and the sums to subtract from it.
        """
        seen = self._seen
        if not (seen and self._histories):
            return content, []

        may_remove_later = counter_resets.is_just_read(seen)
        seen_parts = []
        removed_whole = set()
        for path in self._removed_paths():
            for part in parts_in(_fields_at(content, path), self._histories, path):
                if not part.first <= seen.get(part.actor, 0) < part.last:
                    continue
                if (earlier := counter_resets.as_seen(part, self._histories, seen)) is not None:
                    seen_parts.append(earlier)
                elif may_remove_later:
                    removed_whole.add(part.dot)

        if removed_whole:
            content = deltas.filtered(content, lambda dot: dot not in removed_whole)
        return content, seen_parts

    def _removed_paths(self) -> list[Path]:
        """Return the paths of the map fields that the command removes. The empty path is the whole value."""
        if self._command.kind != Kind.UPDATE:
            return [()] if self._command.kind == Kind.DELETE else []
        update = updates.decode(self._command.value)
        return [(*update.path, name) for name in update.arguments] if update.type == Type.MAP else []

    def _replaced_parts(self, content: Fields) -> tuple[Leaf, list[Part]]:
        """Return the histories of the new content, and the removed parts that their actors may still continue."""
        expired = self._parts_missing(self._times.content, self.content.fields)
        replaced = self._parts_missing(self.content.fields, content)

        histories = dict(self._histories)
        for part in expired + replaced:
            histories.pop(part.dot, None)

        if self._command.kind == Kind.PUT:
            replaced = []  # an import replaces parts by their later sums, which must count in full
        elif replaced and not self._removed_paths():  # an addition
            histories[self._dot] = counter_resets.history_after(max(replaced), self._histories)
        return histories, self._of_other_actors(expired + replaced)

    def _parts_missing(self, before: Fields, after: Fields) -> list[Part]:
        if after is before or not (Type.COUNTER in before or Type.MAP in before):
            return []
        return list(parts_in(deltas.without(before, after), self._histories))

    def _of_other_actors(self, parts: list[Part]) -> list[Part]:
        """Leave out the parts of this actor, whose later additions have all seen this write."""
        return [part for part in parts if part.actor != self._dot[0]]

    # ── expiry ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _expiry_after(self, content: Fields, seen: Context, histories: Leaf) -> Fields:
        """Return the register of the expiry and its scopes; empty if the key needs none."""
        wall = self._wall
        ttl_ms = self._command.ttl_ms
        newest = self._times.newest
        exists = not self.content.is_empty
        # The expiry that is in force; None if there is none to keep.
        present = newest if exists and newest and newest.expires == self._times.next_after(wall) else None

        if isinstance(self._edit, edits.Expire):
            entry = Expiry(self._timestamp, expiry.time_of(self._edit, wall), present.created if present else wall)
        elif present is not None:
            return self._times.repeated(self._dot, seen)
        elif exists and self._times.last != NEVER:  # updates have outlasted the newest expiry, and keep their own
            entry = Expiry(self._timestamp, self._times.last, wall)
        elif ttl_ms and (newest or not exists):  # the key begins again, possibly with updates that missed the expiry
            entry = Expiry(self._timestamp, wall + ttl_ms, wall)
        elif newest and Type.EXPIRY_SCOPE not in self._before.fields:  # a copy in transit would hide the new content
            entry = Expiry(self._timestamp, NEVER, wall)
        else:
            return {}

        parts = self._of_other_actors(list(parts_in(content, histories))) if entry.expires != NEVER else []
        return expiry.assigned(entry, self._dot, seen, parts)


def _fields_at(content: Fields, path: Path) -> Fields:
    for name in path:
        content = content.get(Type.MAP, EMPTY_STORE).get(name, EMPTY_STORE)
    return content
