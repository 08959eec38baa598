"""The bytes of the versions and contexts of `causality.py`, as replicas store and send them.

Equal states give equal bytes, because replicas compare their digests. Some functions work on the bytes directly, which
saves the objects of a decoded record on the paths of puts and gets.
"""

from collections import deque
from collections.abc import Iterable
from math import inf

import msgspec

from kvstore.clocks.causality import Context, Dot, PartlyExpiring, Sibling, Versions, gaps, with_gaps, without_gaps
from kvstore.core.errors import Corruption
from kvstore.core.ids import Millis

_ENCODER = msgspec.msgpack.Encoder()
_VERSIONS = msgspec.msgpack.Decoder(tuple[list[tuple[int, int]], tuple[Sibling, ...]])
_SINGLE = msgspec.msgpack.Decoder(tuple[msgspec.Raw, tuple[Sibling]])
_RAW_SINGLE = msgspec.msgpack.Decoder(tuple[msgspec.Raw, tuple[msgspec.Raw]])
_EXPIRING = msgspec.msgpack.Decoder(tuple[list[tuple[int, int]], tuple[Sibling, ...], int])
_ARRAY_OF_3 = b"\x93"
"""The first byte of a MessagePack array of three elements."""
_RAW_VERSIONS = msgspec.msgpack.Decoder(tuple[msgspec.Raw, list[msgspec.Raw]])
_CONTEXT = msgspec.msgpack.Decoder(list[tuple[int, int]])


def encode(versions: Versions) -> bytes:
    """Encode as MessagePack [[[actor, counter] …], [sibling …]]; equal states give equal bytes.

    If any sibling expires, there is a third element, the earliest expiry time, so that one byte shows whether any does.
    Only then do all siblings have `expires`. Each has the later fields only up to the last one that is set.
    """
    context = sorted(versions.context.items())
    siblings = versions.siblings
    if len(siblings) == 1 and not (
        (one := siblings[0]).expires or one.fingerprint or one.renewed or one.parts or one.earlier
    ):
        return _ENCODER.encode(
            (context, ((one.actor, one.counter, one.timestamp, one.value, one.client, one.sequence),))
        )

    expiries = [each.expires for each in siblings if each.expires]
    fields = 7 if expiries else 6  # the seventh is `expires`
    rows = [_row_of(each, fields) for each in siblings]
    if expiries:
        return _ENCODER.encode((context, rows, min(expiries)))
    return _ENCODER.encode((context, rows))


def encode_merged(
    context: Context, one: Sibling, first_expiry: int, last_expiry: int, shown: Context | None = None
) -> bytes:
    """Encode a value for readers, with the times at which its first and its last part expire; 0: never.

    The sibling has one of these times. The other is the third element of the record.

    `shown` is the context without hidden parts. Its pairs precede those of `context`, which replace them in older
    clients. So that each is replaced, a single write has a negative counter in place of a negative actor. A gap is a
    further pair of its actor, before the one with the larger counter.
    """
    if first_expiry == last_expiry and not shown:
        return encode(Versions(context, (one,)))

    shown = shown or {}
    extra = [(abs(actor), counter if actor > 0 else -counter) for actor, counter in without_gaps(shown).items()]
    extra += gaps(shown)
    other = last_expiry if one.expires == first_expiry else first_expiry
    return _ENCODER.encode((sorted(extra) + sorted(context.items()), [_row_of(one, 7)], other))


def _row_of(sibling: Sibling, fields_min: int) -> tuple[object, ...]:
    """Leave out unused fields, so that a record keeps the bytes and digests with which it was stored."""
    row = msgspec.structs.astuple(sibling)
    if sibling.earlier:
        return row
    # The eighth field is `fingerprint`, the ninth `renewed`, and the tenth `parts`.
    if sibling.parts:
        return row[:10]
    if sibling.renewed:
        return row[:9]
    return row[:8] if sibling.fingerprint else row[:fields_min]


def encode_single(one: Sibling) -> bytes:
    """Encode a key that has only this value and no other history, and does not expire: the same bytes as `encode`.

    >>> one = Sibling(2, 4, 0, b"mine")
    >>> encode_single(one) == encode(Versions({2: 4}, (one,)))
    True
    """
    actor = one.actor
    counter = one.counter
    if one.fingerprint or one.renewed or one.parts or one.earlier:
        return encode(Versions({actor: counter}, (one,)))
    row = (actor, counter, one.timestamp, one.value, one.client, one.sequence)
    return _ENCODER.encode((((actor, counter),), (row,)))


def decode(data: bytes) -> Versions:
    """Decode the result of `encode` or `encode_merged`. Raises Corruption."""
    try:
        if may_expire(data):
            context, siblings, expiry = _EXPIRING.decode(data)
            extra = context[: -len(dict(context))]
            if len(siblings) == 1 and (extra or siblings[0].expires != expiry):
                first, last = sorted((siblings[0].expires, expiry), key=lambda time: time or inf)
                shown = {actor if counter > 0 else -actor: abs(counter) for actor, counter in extra}
                shown = with_gaps(shown, (Dot(*pair) for pair in extra if 0 < pair[1] < shown[pair[0]]))
                return PartlyExpiring(dict(context), siblings, first, last, shown or None)
        else:
            context, siblings = _VERSIONS.decode(data)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"these are no versions of a key: {error}") from error
    return Versions(dict(context), siblings)


def may_expire(data: bytes) -> bool:
    """Return whether the encoded versions contain a sibling with an expiry time."""
    return data[:1] == _ARRAY_OF_3


def visible_at(data: bytes, wall: Millis, *, keeps_expiries: bool = False) -> bytes:
    """Return encoded versions as readers see them at that instant: expired siblings become tombstones.

    With `keeps_expiries` these still say when they have expired. Raises Corruption.
    """
    if not may_expire(data):
        return data  # the usual case
    versions = decode(data)
    if not any(each.has_expired(wall) for each in versions.siblings):
        return data

    siblings = (
        msgspec.structs.replace(each, value=None, expires=each.expires if keeps_expiries else 0)
        if each.has_expired(wall)
        else each
        for each in versions.siblings
    )
    return encode(Versions(versions.context, tuple(siblings)))


def single_sibling(data: bytes) -> Sibling | None:
    """Return the sibling if there is exactly one and it does not expire, else None. Does not decode the context."""
    try:
        return _SINGLE.decode(data)[1][0]
    except msgspec.DecodeError, msgspec.ValidationError:
        return None


def is_tombstone(data: bytes) -> bool:
    """Return whether no sibling has a value, so that no reader finds one. Raises Corruption."""
    only = single_sibling(data)
    return only.value is None if only is not None else all(each.value is None for each in decode(data).siblings)


def have_single_sibling(many: Iterable[bytes]) -> bool:
    """Return whether each of the encoded versions has exactly one sibling, which does not expire."""
    try:
        deque(map(_RAW_SINGLE.decode, many), maxlen=0)
    except msgspec.DecodeError, msgspec.ValidationError:
        return False
    return True


def most_siblings(records: Iterable[bytes]) -> int:
    """Return the largest number of siblings that a client sees in one of these encoded versions; some may be b"".

    Raises Corruption.
    """
    known = list(filter(None, records))
    if have_single_sibling(known):  # the usual case
        return 1 if known else 0
    return max(decode(record).sibling_count for record in known)


def encoded_context_of(data: bytes) -> bytes:
    """Return the encoded context of encoded versions, without decoding the siblings. Raises Corruption."""
    if may_expire(data):
        return encode_context(decode(data).context)
    try:
        return bytes(_RAW_VERSIONS.decode(data)[0])
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"these are no versions of a key: {error}") from error


def has_context(data: bytes, context: bytes) -> bool:
    """Return whether encoded versions (b"": none) have exactly this encoded context (b"": nothing was seen).

    >>> versions = Versions({1: 7, 2: 4}, (Sibling(1, 7, 0, b"mine"),))
    >>> has_context(encode(versions), encode_context({1: 7, 2: 4})), has_context(encode(versions), b"")
    (True, False)
    """
    # The context follows the first byte, which is the header of the record's array.
    return data.startswith(context, 1) if context else not data


def encode_replacing_all(contexts: Iterable[bytes], writes: Iterable[Sibling]) -> tuple[list[bytes], list[bytes]]:
    """Encode the versions and contexts of many keys after writes that replace everything there.

    None of the writes expires.

    `contexts` are the encoded contexts of the keys before; b"": the key was never written. Raises Corruption, also if
    one of them covers its write already.

    >>> from kvstore.clocks.causality import after_write
    >>> mine = Sibling(2, 4, 0, b"mine")
    >>> encode_replacing_all([encode_context({1: 7})], [mine]) == (
    ...     [encode(after_write(Versions({1: 7}), mine, {1: 7}))], [encode_context({1: 7, 2: 4})])
    True
    """
    to_bytes = _ENCODER.encode
    read = _CONTEXT.decode
    records = []
    after = []
    try:
        for context, write in zip(contexts, writes, strict=True):
            actor = write.actor
            counter = write.counter

            seen = read(context) if context else []
            if not seen or (len(seen) == 1 and seen[0][0] == actor and seen[0][1] < counter):
                seen = [(actor, counter)]  # the usual case: clients return to the same node
            else:
                vector = dict(seen)
                if vector.get(actor, 0) >= counter:
                    raise Corruption(f"{write.dot} is used already")
                vector[actor] = counter
                seen = sorted(vector.items())

            row = (actor, counter, write.timestamp, write.value, write.client, write.sequence)
            records.append(to_bytes((seen, (row,))))
            after.append(to_bytes(seen))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"not an encoded context: {error}") from error
    return records, after


def encode_context(context: Context) -> bytes:
    """Encode as MessagePack [[actor, counter] …], sorted by actor; a single write has a negative actor."""
    return _ENCODER.encode(sorted(context.items()))


def decode_context(data: bytes) -> Context:
    """Decode the result of `encode_context`. Raises Corruption."""
    try:
        return dict(_CONTEXT.decode(data))
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise Corruption(f"not an encoded context: {error}") from error
