"""Validates the finished records and change sets that clients bring: in the restore of a backup, or as offline leaders.

Usually a replica builds these itself, and other replicas store them without checks. So the server's access rules and
the loading of backups call this first, lest a number out of range make a record unreadable later.

`clocks/` explains siblings, dots and actors. `merges` says that the values are CRDTs, whose encoding is checked, too.
"""

from typing import Final

import msgspec

from kvstore.clocks import encoding
from kvstore.clocks.causality import Sibling, Versions
from kvstore.clocks.hybrid_clock import COUNTER_BITS, TIMESTAMP_MAX
from kvstore.core.errors import Corruption, InvalidRequest
from kvstore.core.ids import CLIENT_ID_MAX
from kvstore.core.limits import VALUE_BYTES_MAX
from kvstore.crdt import deltas, state
from kvstore.crdt.validation import check_actors
from kvstore.data_model.commands import check_key
from kvstore.replication.multileader.change_sets import ChangeSet, decode_change_set

ROWS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]])
_KEYS: Final = msgspec.msgpack.Decoder(list[tuple[bytes, msgspec.Raw]])
DOT_MAX: Final = 1 << 63
"""Of an actor and of a counter. A context has some actors as negative numbers."""


def decode_rows(rows: bytes, *, merges: bool) -> dict[bytes, Versions]:
    """Decode and check the rows of a backup. `merges`: their values are CRDTs. Raises InvalidRequest."""
    try:
        return {key: checked_record(key, record, merges=merges) for key, record in ROWS.decode(rows)}
    except (msgspec.DecodeError, Corruption) as error:
        raise InvalidRequest(f"these are not the rows of a backup of this keyspace: {error}") from error


def keys_of_rows(rows: bytes) -> list[bytes]:
    """Return the keys of the rows of a backup; none if `decode_rows` would refuse them as a whole."""
    try:
        return [key for key, _ in _KEYS.decode(rows)]
    except msgspec.DecodeError:
        return []


def checked_record(key: bytes, record: bytes, *, merges: bool) -> Versions:
    """Decode and check the record of a key. Raises Corruption or InvalidRequest."""
    check_key(key)
    versions = encoding.decode(record)
    _check_context(versions)
    for sibling in versions.siblings:
        _check_sibling(sibling)
        if merges and sibling.value is not None:
            check_actors(state.decode(sibling.value))
    return versions


def checked_change_set(data: bytes, *, merges: bool) -> ChangeSet:
    """Decode and check a change set. Raises Corruption or InvalidRequest."""
    change_set = decode_change_set(data)
    _check_dot(change_set.origin, change_set.last)
    for change in change_set.changes:
        check_key(change.key)
        siblings = (change.sibling, *change.renewed)
        for sibling in siblings:
            _check_dot(*sibling.dot)
            _check_sibling(sibling)

        if change.renewed and change.sibling.value is not None:
            raise Corruption("a renewal has a value of its own")
        if merges:
            deltas.decode(change.sibling.value or b"")
        elif any(len(each.value or b"") > VALUE_BYTES_MAX for each in siblings):
            raise Corruption(f"a value has more than {VALUE_BYTES_MAX} bytes")
    return change_set


def _check_context(versions: Versions) -> None:
    """Check that a client which has read the record can replace it."""
    if not all(actor > 0 and counter > 0 for actor, counter in versions.context.items()):
        raise Corruption("a context has a number out of range")
    if not all(0 < each.counter <= min(versions.context.get(each.actor, 0), DOT_MAX - 1) for each in versions.siblings):
        raise Corruption("a context does not cover one of its siblings")


def _check_sibling(one: Sibling) -> None:
    is_negative = min(one.client, one.sequence, one.timestamp, one.expires, one.fingerprint, one.renewed) < 0
    latest = max(one.timestamp, one.renewed, one.expires << COUNTER_BITS)
    if is_negative or one.client > CLIENT_ID_MAX or latest > TIMESTAMP_MAX:
        raise Corruption("a sibling has a number out of range")


def _check_dot(actor: int, counter: int) -> None:
    if not (0 <= actor <= DOT_MAX and 0 <= counter <= DOT_MAX):
        raise Corruption("a dot has a number out of range")
