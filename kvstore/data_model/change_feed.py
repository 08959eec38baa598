"""Change feed: the writes of a partition in log order, the cursor of a watch, and the replicas that it reads.

    Feed        := [ChangeBatch ...]
    ChangeBatch := [position, [row ...]]            delivered as a whole: one write, or all writes of a transaction
    row         := [key, timestamp, value | nil, expires, client, sequence]     leader mode; nil: deleted, or expired
                 | [key, versions]                                          the other modes: `clocks.encoding.encode`

A *position* says how far a watch has read; a request with a position returns the changes after it. It is a context, as
in session tokens (`clocks.session_token`): in leader mode {0: index of a log entry, 1: number of commands of the next
entry that were delivered, too}, in multileader mode the version vector of a leader, in leaderless mode an index in the
log of one replica (`node/feeds/leaderless_feed.py`).

A *cursor* is the position of a watch in every partition of a keyspace, as one text token:

    token := base64url(kind:1 timeline:4 deflate(body) … crc32:4)                                   kind 4
    body  := MessagePack [keyspace, [[partition, node, position] ...], scanned]

`timeline` is the id of the cluster's history, so that a cursor from before a restore is refused. `keyspace` is an id,
so that a cursor of a dropped keyspace is refused by a new one of the same name. `node` is empty where every replica can
continue from the position; else there is one position for each node. `scanned` is nil, or the last key that an
interrupted snapshot has delivered.

A *source* is a log that a watch reads. Where replicas share a log, any of them can continue from a position: a
partition is one source. In leaderless mode there is no shared log, and every replica is a source of its own. Each
write, or one that has replaced it, reaches each replica eventually (`seen_writes.py`). So a source may be unreachable,
or may have compacted its log past the watch's position: the others deliver the rest, and it begins anew. But writes
that only this replica had at that moment arrive later, by way of the others. So a source that has begun anew counts as
complete, and may cover the gap of another, only when the watch has read a complete source to its end at least ten
minutes later. Otherwise the watch could miss those writes. Cursors mark such a source, and a watch that resumes from
one waits again. No other source can replace one that owes the later state of a key (`merged_feeds.py`).

When a replica moves, the feed of the new one continues that of an old one (`node/feeds/feed_copy.py`). So a leaderless
request also has {actor: index} for the other sources of the partition that were read without a gap. A new replica that
can continue from one of them is complete at once; otherwise it begins anew. Until that is known, the positions of
former replicas stay in the cursor.

After a split, the feed of each child continues that of its parent (`node/feeds/split_feeds.py`). So the positions of
the parent are valid, unchanged, in each child. A replica that lacks any change after such a position answers
FeedCompacted.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping
from math import inf
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

import msgspec

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode_context, encode_context
from kvstore.clocks.session_token import LOG
from kvstore.core.errors import DeadlineExceeded, FeedCompacted, InvalidRequest, KvError, MalformedFrame, WrongTimeline
from kvstore.core.ids import PartitionId, TimelineId
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.token_text import token_bytes, token_text

COMMANDS_OF_NEXT: Final = 1
"""Leader mode: the actor under which a position holds the number of delivered commands of the next entry."""
EXPIRY_WATERMARK: Final = COMMANDS_OF_NEXT + 1
"""Leader mode: the first actor with the position among expirations (`node/feeds/expiry_feed.py`)."""
ACTOR_KEY: Final = COMMANDS_OF_NEXT
"""Entry of a position in the other modes: the actor of the replica whose log index is under LOG."""
REPLICA_SENT_KEY: Final = COMMANDS_OF_NEXT + 1
"""Entry of a leaderless position: how many records of the next log entry were sent."""
BEGAN_ANEW_KEY: Final = -1
"""Entry of a leaderless position in a cursor: its source has begun anew, and may not replace another one yet."""
DELIVERED_KEY: Final = -2
"""The same: the largest timestamp that the watch had delivered of the partition. Release 1.0 has not written it."""
OWES_KEY: Final = -3
"""The same: a key may have an outdated state from this source, which only the source itself is sure to correct."""
FEED_START: Final = encode_context({LOG: 0})
"""The position before the first write of a partition, in any mode."""
FEED_BYTES_MAX: Final = 1 << 20
"""A response ends after this many bytes; one batch that must be delivered as a whole may be larger."""


class FeedChange(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One write in leader mode. `value` is None for a deletion; `expires` as in `data_model.commands.StoredValue`.

    Without a value and with `expires`, it is the expiration of the version with this timestamp.
    """

    key: bytes
    timestamp: int
    value: bytes | None
    expires: int = 0
    client: int = 0
    sequence: int = 0


class ChangeBatch(NamedTuple):
    """Writes that belong together: the position after them, and each key with its row."""

    position: bytes
    timestamp: int
    """Hybrid timestamp of the writes."""
    rows: list[tuple[bytes, msgspec.Raw]]
    ends_answer: bool = False
    """Whether so much of the log was read up to here that a request is answered."""


UNKNOWN_CHANGE = msgspec.Raw(b"\xc0")
"""The row of a write of which it is not known any more whether it happened. It is never sent."""
_ENCODER = msgspec.msgpack.Encoder()
_CHANGES = msgspec.msgpack.Decoder(list[tuple[bytes, list[FeedChange]]])
_RECORDS = msgspec.msgpack.Decoder(list[tuple[bytes, list[tuple[bytes, bytes]]]])


def encode_row(row: FeedChange | tuple[bytes, bytes]) -> msgspec.Raw:
    """Encode a row, once for all watches."""
    return msgspec.Raw(_ENCODER.encode(row))


def encode_feed(batches: list[tuple[bytes, list[msgspec.Raw]]]) -> bytes:
    """Encode the positions and rows of a response."""
    return _ENCODER.encode(batches)


def decode_changes(data: bytes) -> list[tuple[bytes, list[FeedChange]]]:
    """Decode the response of a leader. Raises MalformedFrame."""
    try:
        return _CHANGES.decode(data)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise MalformedFrame(f"not a feed: {error}") from error


def decode_records(data: bytes) -> list[tuple[bytes, list[tuple[bytes, bytes]]]]:
    """Decode the response of a replica in the other modes: keys and encoded versions. Raises MalformedFrame."""
    try:
        return _RECORDS.decode(data)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise MalformedFrame(f"not a feed: {error}") from error


def log_position(index: int, delivered: int = 0) -> Context:
    """Return the position in leader mode after this entry and `delivered` commands of the next one."""
    return {LOG: index, COMMANDS_OF_NEXT: delivered} if delivered else {LOG: index}


def last_seen_entry(position: Context) -> int:
    """Return the last entry that a position in leader mode covers. One that was delivered in part counts."""
    return position.get(LOG, 0) + (COMMANDS_OF_NEXT in position)


def feed_gap(message: str, oldest: Context) -> FeedCompacted:
    """Return the error for lost changes. Consumer groups continue at `oldest`, the first position after the gap."""
    position = encode_context(oldest)
    if len(position) > KEY_BYTES_MAX:  # a longer fact would be cut; this replica needs no vector to continue
        position = encode_context({key: value for key, value in oldest.items() if key <= ACTOR_KEY})
    return FeedCompacted(message, oldest=position)


def session_position(position: bytes, mode: str) -> Context:
    """Convert a position of the feed to one of a session (`clocks.session_token`); empty in leaderless mode."""
    at = decode_context(position)
    if mode == "leader":
        return {LOG: last_seen_entry(at)}
    return (
        {actor: counter for actor, counter in at.items() if actor > COMMANDS_OF_NEXT} if mode == "multileader" else {}
    )


# ── cursors ───────────────────────────────────────────────────────────────────────────────────────────────────────────

_TOKEN_BYTES_MAX: Final = 4 << 20
"""Largest size of an unpacked token."""
_CURSOR: Final = 4
_HEAD = Struct(">BI")
_CHECKSUM = Struct(">I")
_BODY = msgspec.msgpack.Decoder(tuple[int, list[tuple[int, str, bytes]], bytes | None])

Source = tuple[PartitionId, str]
"""The source of a feed: (partition, ""): any replica of the partition, or (partition, node)."""
Positions = dict[Source, bytes]
ByPartition = dict[PartitionId, Positions]


def by_partition(positions: Positions) -> ByPartition:
    found: ByPartition = {}
    for source, position in positions.items():
        found.setdefault(source[0], {})[source] = position
    return found


class Cursor(NamedTuple):
    """The position of a watch in all partitions; immutable once it is shared. The module describes the fields."""

    timeline: TimelineId
    keyspace: int
    positions: dict[Source, bytes]
    scanned: bytes | None = None

    def with_position(self, source: Source, position: bytes) -> "Cursor":
        """Return a cursor with a new position of one source."""
        return self._replace(positions={**self.positions, source: position})

    def inherited_by(self, keyspace: int, parents: Mapping[PartitionId, PartitionId]) -> "Cursor":
        """Return the cursor for the keyspace after a split. `parents` has the former partition of each present one."""
        former = by_partition(self.positions)
        positions = {
            (child, node): position
            for child, parent in parents.items()
            for (_, node), position in former.get(parent, {}).items()
        }
        return self._replace(keyspace=keyspace, positions=positions)

    def check(self, timeline: TimelineId, keyspace: int, partition_ids: Iterable[PartitionId]) -> None:
        """Check that the cursor has a position for all these partitions. Raises WrongTimeline or InvalidRequest."""
        if self.timeline != timeline:
            raise WrongTimeline(
                f"the cursor is of timeline {self.timeline:08x}, the cluster is on {timeline:08x}: it was restored, or "
                "is another one; watch again with a snapshot"
            )
        if self.keyspace != keyspace or not {partition_id for partition_id, _ in self.positions} >= set(partition_ids):
            raise InvalidRequest(
                "the cursor is of another keyspace, of a dropped or replaced one, or of a single key or hash tag: "
                "take one from this watch"
            )

    def __str__(self) -> str:
        """Return the token."""
        positions = [(*source, position) for source, position in sorted(self.positions.items())]
        body = zlib.compress(msgspec.msgpack.encode((self.keyspace, positions, self.scanned)))
        packed = _HEAD.pack(_CURSOR, self.timeline) + body
        return token_text(packed + _CHECKSUM.pack(zlib.crc32(packed)))

    @classmethod
    def parse(cls, token: str) -> "Cursor":
        """Decode a token. Raises InvalidRequest for anything else."""
        try:
            packed = token_bytes(token)
            body = packed[: -_CHECKSUM.size]
            checksum = packed[-_CHECKSUM.size :]
            kind, timeline = _HEAD.unpack_from(body)
            if kind != _CURSOR or _CHECKSUM.pack(zlib.crc32(body)) != checksum:
                raise ValueError("another kind of token, or a damaged one")
            keyspace, positions, scanned = _BODY.decode(
                zlib.decompressobj().decompress(body[_HEAD.size :], _TOKEN_BYTES_MAX)
            )
        except ValueError, TypeError, StructError, zlib.error, msgspec.DecodeError:
            raise InvalidRequest(f"{str(token)[:40]!r} is not a cursor: take one from `event.cursor`") from None
        found = {(PartitionId(partition_id), node): position for partition_id, node, position in positions}
        return cls(TimelineId(timeline), keyspace, found, scanned)


# ── sources of a watch ────────────────────────────────────────────────────────────────────────────────────────────────

PROPAGATION_S: Final = 600.0
"""Seconds after which every write that only one replica had has reached the others."""


class Sources:
    """Decides whether a watch can go on after a gap in one of its sources. Instants are monotonic seconds."""

    def __init__(self, outage_s: float) -> None:
        """`outage_s`: how long a partition may be unreachable."""
        self._outage_s = outage_s
        self.all: list[Source] = []

        self.lost: set[Source] = set()
        """Sources that have compacted the position and for which no other source is complete yet. They are not
        polled.
        """
        self.departed: set[Source] = set()
        """Those of the lost sources whose replicas have moved to other nodes."""
        self._owing: set[Source] = set()
        """Sources whose positions have `OWES_KEY`."""
        self._arriving: set[Source] = set()
        """Sources without a position, which may continue from those of the others."""
        self.failing: dict[Source, float] = {}
        """Since when a source has not responded."""

        self._complete_from: dict[Source, float] = {}
        """From when on a source is complete, so that it may replace others that have compacted the position;
        infinite: not known yet. It is compared with `_read_until`, because a watch may be far behind the present.
        """
        self._read_until: dict[PartitionId, float] = {}
        """The instant up to which all changes of a complete source were read."""
        self._requested_at: dict[Source, float] = {}
        self.oldest: Positions = {}
        """Where the sources that have compacted a position can continue."""

    def add(self, source: Source) -> None:
        self.all.append(source)
        self._complete_from[source] = inf

    def remove(self, source: Source) -> None:
        self.all.remove(source)
        for each in (self.lost, self.departed, self._owing, self._arriving):
            each.discard(source)
        self.failing.pop(source, None)
        self.oldest.pop(source, None)

    def follow_replicas(self, present: Collection[Source], positioned: Collection[Source]) -> set[Source]:
        """Make the present replicas of all partitions the sources.

        Former ones that have a position stay, as lost sources, until another one replaces them. Return the former ones,
        whose requests must be cancelled.
        """
        partition_ids = {partition_id for partition_id, _ in present}
        known = set(self.all)
        for source in dict.fromkeys([*present, *(each for each in positioned if each[0] in partition_ids)]):
            if source not in known:
                self.add(source)
        former = set(self.all).difference(present)
        self.lost = (self.lost - self.departed) | former
        self.departed = set(former)
        for source in former.difference(positioned):
            self.remove(source)
        return former

    def begin(self, sources: Iterable[Source]) -> None:
        """Record that these sources returned their position and deliver everything from there on."""
        for source in sources:
            self._complete_from[source] = -inf
            self._arriving.discard(source)
            self._owing.discard(source)

    def position_for(self, source: Source, positions: Mapping[Source, bytes], now: float) -> bytes:
        """Return the position for the next request to a source; the module describes that of a leaderless one."""
        partition, node = source
        self._owing.discard(source)
        if not node or (source not in positions and self._complete_from[source] != inf):
            return positions.get(source, b"")

        # A leaderless position also says how far the other replicas of the partition were read without a gap.
        own: Context = {}
        others: Context = {}
        for each, position in positions.items():
            if each[0] != partition:
                continue
            at = decode_context(position)
            if at.pop(BEGAN_ANEW_KEY, 0) and self._complete_from.get(each, inf) == inf:
                self._complete_from[each] = now + PROPAGATION_S
            at.pop(DELIVERED_KEY, None)
            if at.pop(OWES_KEY, 0):
                self._owing.add(each)
            if each == source:
                own = at
            elif not self._has_begun_anew(each):
                others[at[ACTOR_KEY]] = max(at[LOG], others.get(at[ACTOR_KEY], 0))

        if source in self._owing:  # a rebuilt replica would continue from the others, and so hide the loss
            return encode_context(own)
        if others and not own:
            self._arriving.add(source)
        return encode_context(others | own) if others or own else b""

    def for_cursor(self, source: Source, position: bytes) -> bytes:
        """Return a position that a source has sent, as a cursor must store it."""
        if not (source[1] and self._has_begun_anew(source)):
            return position
        return encode_context(decode_context(position) | {BEGAN_ANEW_KEY: 1})

    def _has_begun_anew(self, source: Source) -> bool:
        return self._complete_from.get(source, inf) != inf and not self._is_complete(source)

    def _is_complete(self, source: Source) -> bool:
        return self._complete_from[source] <= self._read_until.get(source[0], -inf)

    def on_request(self, source: Source, position: bytes, now: float) -> bool:
        """Record a request to a source.

        Return whether it may be a long poll: not before the source has responded once.
        """
        self._requested_at[source] = now
        if not position:
            self._complete_from[source] = now + PROPAGATION_S
        return source not in self.failing and self._complete_from[source] != inf

    def on_response(self, source: Source, *, is_at_end: bool = False) -> None:
        """Record a response of a source. `is_at_end`: the source had no further changes."""
        self.failing.pop(source, None)
        self._arriving.discard(source)
        if self._complete_from[source] == inf:
            self._complete_from[source] = -inf
        if is_at_end and self._is_complete(source):
            self._read_until[source[0]] = max(self._requested_at[source], self._read_until.get(source[0], -inf))

    def on_compacted(self, source: Source, error: FeedCompacted, now: float) -> Source | None:
        """Record that a source has compacted the position. Return a source that can begin anew, or raise the error."""
        self.failing.pop(source, None)
        self.oldest.pop(source, None)
        if oldest := error.facts.pop("oldest", None):
            self.oldest[source] = oldest
        if source in self._arriving:
            self._arriving.remove(source)
            self._complete_from[source] = now + PROPAGATION_S
        else:
            self.lost.add(source)
        return self.pop_restartable(error, now)

    def pop_restartable(self, error: FeedCompacted, now: float) -> Source | None:
        """Return a lost source that can begin anew, because another source of its partition was read without a gap.

        Raises the error if a lost source has no such replacement and will get none. A source that fails is awaited for
        `outage_s`, because it keeps its log across a restart.
        """
        for source in sorted(self.lost):
            # A replica that has moved passes its feed on, and with it the later state.
            if source in self._owing and source not in self.departed:
                self.lost &= self.departed
                raise FeedCompacted(
                    f"{source[1]} has sent a state of a key that may be outdated, and has lost its feed since",
                    group=source[0],
                )

            others = [each for each in self.all if each[0] == source[0] and each not in self.lost]
            if not self._arriving.isdisjoint(others) and source in self.departed:
                continue  # a new replica may still continue from its position

            if any(self._is_complete(each) and each not in self.failing for each in others):
                self.lost.remove(source)
                self._complete_from[source] = now + PROPAGATION_S
                if source in self.departed:
                    self.remove(source)
                return source

            awaited = [each for each in others if now - self.failing.get(each, now) <= self._outage_s]
            if all(map(self._has_begun_anew, awaited)):
                self.lost &= self.departed
                error.facts["group"] = source[0]
                raise error
        return None

    def on_failure(self, source: Source, error: KvError, now: float) -> None:
        """Record a failure.

        Raises the error if it is permanent, or if the whole partition has failed for longer than `outage_s`.
        """
        self.failing.setdefault(source, now)
        since = [self.failing.get(other, now) for other in self.all if other[0] == source[0] and other not in self.lost]
        if not (error.retryable or isinstance(error, DeadlineExceeded)) or now - max(since) > self._outage_s:
            for other in self.all:
                self.failing.pop(other, None)
            raise error

    def unreachable_s(self, now: float) -> float:
        """Return for how long a partition has had no source that responds; 0: there is none."""
        responding = {source[0] for source in self.all if source not in self.failing and source not in self.lost}
        return max((now - since for source, since in self.failing.items() if source[0] not in responding), default=0.0)


def successful_responses[T](responses: Mapping[Source, T | BaseException]) -> dict[Source, T]:
    """Return the successful responses. Raises the error of a partition from which there is no response."""
    successful = {source: each for source, each in responses.items() if not isinstance(each, BaseException)}
    answered = {partition_id for partition_id, _ in successful}
    for (partition_id, _), each in responses.items():
        if partition_id not in answered and isinstance(each, BaseException):
            raise each
    return successful
