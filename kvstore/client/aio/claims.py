"""Lists, makes and removes claims (`core/claims.py`). All prefixes here are those of stored keys.

A layer works without its claim, so an outage of the metadata only postpones it.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from itertools import batched
from math import inf
from typing import Any, Final

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.routes.known_claims import KnownClaim
from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.request_batch import copy_error
from kvstore.core.claims import PROTECTED, Claim, Claims, Layer, claim_of
from kvstore.core.errors import (
    DeadlineExceeded,
    InvalidRequest,
    KvError,
    NotYetAvailable,
    OutcomeUnknown,
    Unavailable,
    UnknownKeyspace,
)
from kvstore.core.format_levels import CLAIMS
from kvstore.v1 import admin_pb2 as pb
from kvstore.wire.claims import decode_claims, encode_claims

WAIT_S: Final = 2.0
"""Seconds for which the first writes of a layer wait for its claim, and its last one for the removal."""
ATTEMPT_S: Final = 10.0
CONFIRM_S: Final = 60.0
"""Seconds after which a writer asks for its claim again, because another client may have removed it."""
CHANGED_MAX: Final = 500
"""The claims in one change of the metadata."""

log = logging.getLogger("kvstore.client")


async def find_claims(view: KeyspaceView[Any], start: bytes, end: bytes, deadline: float) -> Claims:
    """Return the claims that protect a key from `start` to before `end`; empty: no end."""
    if not await may_have_claims(view, deadline):
        return ()

    await view.runtime.direct_calls.move_to_loop()
    request = pb.ListClaimsRequest(keyspace=view.keyspace, start=start, end=end)
    reply = await call_admin(view.runtime, request, deadline, repeatable=True)
    return decode_claims(reply.claims)


async def find_claim_of(view: KeyspaceView[Any], key: bytes, deadline: float) -> Claim | None:
    return claim_of(await find_claims(view, key, key + b"\0", deadline), key)


async def add_claims(
    view: KeyspaceView[Any], claims: Sequence[Claim], deadline: float, *, overwrites: bool = False
) -> None:
    """Return when all running nodes enforce these claims. Raises NotYetAvailable below their format level.

    A present claim that `is_checked` stays so, unless the call `overwrites` it.
    """
    for some in map(encode_claims, batched(claims, CHANGED_MAX, strict=False)):
        request = pb.ChangeClaimsRequest(keyspace=view.keyspace, added=some, removed=some if overwrites else ())
        await call_admin(view.runtime, request, deadline, repeatable=True)


async def remove_claims(view: KeyspaceView[Any], claims: Sequence[Claim], timeout_s: float | None = None) -> None:
    for some in batched(claims, CHANGED_MAX, strict=False):
        request = pb.ChangeClaimsRequest(keyspace=view.keyspace, removed=encode_claims(some))
        await call_admin(view.runtime, request, view.deadline(timeout_s), repeatable=True)

        route = await view.route(view.deadline(None))
        for claim in some:
            view.runtime.cluster_map.claims.of(route.info.id, claim.prefix, claim.layer).on_removed()


async def release_claim(view: KeyspaceView[Any], layer: Layer) -> bool:
    """Remove the claim of the layer at the prefix of a view, and return whether it had one. An outage leaves it."""
    own = await _find_own(view, layer, view.deadline(None))
    with suppress(Unavailable, DeadlineExceeded, OutcomeUnknown):
        await remove_claims(view, [] if own is None else [own], WAIT_S)
    return own is not None


async def _find_own(view: KeyspaceView[Any], layer: Layer, deadline: float) -> Claim | None:
    found = await find_claim_of(view, view.prefix + PROTECTED[layer][0], deadline)
    return found if found is not None and (found.prefix, found.layer) == (view.prefix, layer) else None


async def known_claim(view: KeyspaceView[Any], layer: Layer) -> KnownClaim:
    """Return what the client remembers of the layer at the prefix of a view."""
    route = view.known_route() or await view.route(view.deadline(None))
    return view.runtime.cluster_map.claims.of(route.info.id, view.prefix, layer)


async def keep_claimed(
    view: KeyspaceView[Any], layer: Layer, *, is_checked: bool = False, asks_now: bool = False, waits: bool = True
) -> Claim | None:
    """Claim the prefix of a view, and return the claim; None if it is postponed. Raises InvalidRequest at a limit.

    It usually sends nothing. Unless it `asks_now`, only the first calls wait, and later requests run in the background.
    A caller that never `waits` gets no error either.
    """
    runtime = view.runtime
    known = await known_claim(view, layer)
    if not asks_now and known.claim is not None and runtime.clock() < known.asks_at:
        return known.claim

    deadline = view.deadline(None)
    if not await may_have_claims(view, deadline):
        return None
    await runtime.direct_calls.move_to_loop()

    now = runtime.clock()
    if asks_now or now >= known.asks_at or (waits and known.refusal is not None):
        if asks_now or known.attempt is None or known.refusal is not None:
            known.waits_until = now + WAIT_S
        known.claim = None if asks_now else known.claim
        known.refusal = None
        known.asks_at = inf
        known.attempt = runtime.tasks.start(_claim(view, Claim(view.prefix, layer, is_checked), known))

    if not waits:
        return known.claim
    if known.attempt is not None and now < known.waits_until:  # half of the call's time is left for its write
        await asyncio.wait([known.attempt], timeout=min(known.waits_until - now, (deadline - now) / 2))
    if known.refusal is not None:
        raise copy_error(known.refusal)
    return known.claim


async def _claim(view: KeyspaceView[Any], wanted: Claim, known: KnownClaim) -> None:
    clock = view.runtime.clock
    deadline = clock() + ATTEMPT_S
    try:
        # A node answers this by itself, while the changes of the metadata take turns.
        found = await _find_own(view, wanted.layer, deadline)
        if found is None or wanted.is_checked > found.is_checked:
            await add_claims(view, [wanted], deadline)
            found = wanted
    except KvError as error:
        log.debug("the claim of %r is postponed: %s", wanted.prefix, error)
        is_refused = isinstance(error, InvalidRequest) and not isinstance(error, UnknownKeyspace | NotYetAvailable)
        known.refusal = error if is_refused else None
        known.asks_at = clock() + ATTEMPT_S
    else:
        known.claim = found
        known.asks_at = clock() + CONFIRM_S


async def may_have_claims(view: KeyspaceView[Any], deadline: float) -> bool:
    route = await view.route(deadline)
    return not route.is_causal and CLAIMS.is_at(view.runtime.cluster_map.level)
