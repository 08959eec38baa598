"""Claims: the prefixes whose keys only a layer may write (pure). `docs/internals/architecture.md` gives the reasons.

A keyspace lists its claims in a sorted tuple. A claim protects only the keys that its layer depends on, so other keys
and other claims may have the same prefix. The key itself shows where a claim could be, so a lookup needs no index.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final, Literal

import msgspec

from kvstore.core.errors import InvalidRequest, KeyClaimed
from kvstore.core.ranges import range_after
from kvstore.core.text_format import quoted

Layer = Literal["documents", "queue"]

CLAIMS_MAX: Final = 20_000
PREFIX_BYTES_MAX: Final = 2 << 20
"""The limits of one keyspace. Every node keeps its claims in memory, and stores them in one row."""
CATALOG: Final = b"indexes"
"""The name of the key that lists the indexes of a collection."""
DOCUMENTS: Final = b"doc/"
"""What follows the prefix of a collection in the keys of its documents."""
ENTRIES: Final = b"index/"
"""The same for the entries of its indexes."""
DROPPED: Final = b"dropped"
"""The name of the key that lists the dropped indexes that still have entries."""
JOBS: Final = b"due/"
"""What follows the prefix of a queue in the keys of its jobs."""
PROTECTED: Final[dict[Layer, tuple[bytes, ...]]] = {
    "documents": (DOCUMENTS, DROPPED, ENTRIES, CATALOG),
    "queue": (JOBS,),
}
"""The names below a claimed prefix; see each layer's `layout.py`. One that ends with a slash is a prefix."""

_LAYER_OF: Final = {name: layer for layer, names in PROTECTED.items() for name in names}
_NAMES: Final = re.compile(b"|".join(name if name.endswith(b"/") else name + rb"\Z" for name in _LAYER_OF))
_JOB: Final = re.compile(JOBS + rb"[0-9a-f]{16}/")
_PREFIX: Final = attrgetter("prefix")
_IDENTITY: Final = attrgetter("prefix", "layer")
_CALLS: Final[dict[Layer, str]] = {
    "documents": "put, delete, expire, persist or clear of `documents(PREFIX, TYPE)`, or else put (with a ttl or "
    "without) or delete each document with `kvstore documents`, the HTTP routes below "
    "/v1/keyspaces/KEYSPACE/documents, or the gRPC service Documents",
    "queue": "the calls of `queue(NAME)` and its jobs, the HTTP routes below /v1/keyspaces/KEYSPACE/queues, or the "
    "gRPC service Queues",
}


class Claim(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A collection of documents or a queue. Nodes refuse the writes to its keys that do not come from its own calls."""

    prefix: bytes
    """The prefix of the collection, or the name of the queue with a slash."""
    layer: Layer
    """`"documents"` or `"queue"`."""
    is_checked: bool = False
    """Whether the indexes of the collection are known to agree with its documents."""


type Claims = tuple[Claim, ...]
"""Sorted by prefix and layer."""


# ── lookups ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def claim_of(claims: Claims, key: bytes) -> Claim | None:
    """Return the claim that protects a key.

    >>> claims = (Claim(b"users/", "documents"),)
    >>> claim_of(claims, b"users/doc/1").prefix, claim_of(claims, b"users/count")
    (b'users/', None)
    """
    for name in _NAMES.finditer(key):
        at, exists = _position(claims, key[: name.start()], _LAYER_OF[name[0]])
        if exists:
            return claims[at]
    return None


def claims_in(claims: Claims, start: bytes, end: bytes) -> list[Claim]:
    """Return the claims that protect a key from `start` to before `end`; empty: no end."""
    above = (_position(claims, start[:length], layer) for length in range(len(start)) for layer in PROTECTED)
    first = bisect_left(claims, start, key=_PREFIX)
    last = bisect_left(claims, end, key=_PREFIX) if end else len(claims)

    candidates = [*(claims[at] for at, exists in above if exists), *claims[first:last]]
    return [
        claim for claim in candidates if any(start < high and (not end or low < end) for low, high in _ranges(claim))
    ]


def is_within(claim: Claim, start: bytes, end: bytes) -> bool:
    """Return whether a range has all keys that a claim protects."""
    return all(start <= low and (not end or high <= end) for low, high in _ranges(claim))


def mark_of(prefix: bytes) -> int:
    """Return the mark of the writes of a layer at this prefix. That of the empty prefix passes all claims."""
    return len(prefix) + 1


def admits(claim: Claim, mark: int) -> bool:
    """Return whether a write may change a protected key. A layer that lies among these keys must not."""
    return 0 < mark <= mark_of(claim.prefix)


def is_stray(claim: Claim, key: bytes) -> bool:
    """Return whether a protected key of a queue is no job. It precedes the claim, and the queue never deletes it."""
    return claim.layer == "queue" and _JOB.match(key, len(claim.prefix)) is None


def _ranges(claim: Claim) -> Iterator[tuple[bytes, bytes]]:
    for name in PROTECTED[claim.layer]:
        low = claim.prefix + name
        yield low, range_after(low) if name.endswith(b"/") else low + b"\0"


def _position(claims: Claims | list[Claim], prefix: bytes, layer: Layer) -> tuple[int, bool]:
    """Return where a claim belongs, and whether it is there."""
    at = bisect_left(claims, (prefix, layer), key=_IDENTITY)
    return at, at < len(claims) and _IDENTITY(claims[at]) == (prefix, layer)


# ── changes ──────────────────────────────────────────────────────────────────────────────────────────────────────────


def changed(claims: Claims, added: Iterable[Claim], removed: Iterable[Claim]) -> Claims:
    """Return the claims after a change, which may be repeated. Raises InvalidRequest at the limits."""
    result = list(claims)
    for claim in removed:
        at, exists = _position(result, claim.prefix, claim.layer)
        if exists:
            del result[at]

    for claim in added:
        at, exists = _position(result, claim.prefix, claim.layer)
        if not exists:
            result.insert(at, claim)
        elif claim.is_checked:
            result[at] = claim

    if len(result) > CLAIMS_MAX or sum(map(len, map(_PREFIX, result))) > PREFIX_BYTES_MAX:
        raise InvalidRequest(
            f"a keyspace has at most {CLAIMS_MAX:,} queues and indexed collections, with {PREFIX_BYTES_MAX >> 20} MiB "
            "of prefixes; nothing was written: remove unused ones with delete_range(PREFIX), or use another keyspace"
        )
    return tuple(result)


def check_not_nested(claims: Claims, new: Claim) -> None:
    """Raise KeyClaimed if a claim would protect keys of another one."""
    for start, end in _ranges(new):
        for other in claims_in(claims, start, end):
            if _IDENTITY(other) != _IDENTITY(new):
                raise KeyClaimed(
                    f"{_name(new)} would share keys with {_name(other)}; nothing was written: choose another prefix"
                )


# ── errors ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def refusal_of_write(claim: Claim, key: bytes) -> KeyClaimed:
    message = f"the key {quoted(key)} belongs to {_name(claim)}; nothing was written: use {_CALLS[claim.layer]}"
    return KeyClaimed(message, key=key)


def refusal_of_range(claim: Claim) -> KeyClaimed:
    return KeyClaimed(
        f"the range has only a part of {_name(claim)}; nothing was deleted: delete its whole prefix to remove it, or "
        f"use {_CALLS[claim.layer]}"
    )


def _name(claim: Claim) -> str:
    if claim.layer == "queue":
        return f"the queue {quoted(claim.prefix.removesuffix(b'/'))}"
    return f"the collection of documents {quoted(claim.prefix)}"
