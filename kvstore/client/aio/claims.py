"""Lists, makes and removes claims (`core/claims.py`). All prefixes here are those of stored keys.

A write of a layer works without its claim, so an outage of the metadata only postpones that.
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
"""A writer asks for its claim again after each change of the ring, because another client may have removed it. It also
does so after these seconds, because the node that answered may not have had that change.
"""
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
) -> bool:
    """Return when all running nodes enforce these claims, and whether no other node has missed them.

    A present claim that `is_checked` stays so, unless the call `overwrites` it. Raises NotYetAvailable below the format
    level of claims.
    """
    is_on_all_nodes = True
    for some in map(encode_claims, batched(claims, CHANGED_MAX, strict=False)):
        request = pb.ChangeClaimsRequest(keyspace=view.keyspace, added=some, removed=some if overwrites else ())
        reply = await call_admin(view.runtime, request, deadline, repeatable=True)
        is_on_all_nodes &= reply.is_on_all_nodes
    return is_on_all_nodes


async def try_to_claim(view: KeyspaceView[Any], claim: Claim) -> bool:
    """Like `add_claims`, but an outage only makes it return False after a short wait."""
    try:
        return await add_claims(view, [claim], view.deadline(WAIT_S))
    except KvError as error:
        if _is_refusal(error):
            raise
        return False


async def remove_claims(view: KeyspaceView[Any], claims: Sequence[Claim], timeout_s: float | None = None) -> None:
    for some in batched(claims, CHANGED_MAX, strict=False):
        request = pb.ChangeClaimsRequest(keyspace=view.keyspace, removed=encode_claims(some))
        await call_admin(view.runtime, request, view.deadline(timeout_s), repeatable=True)

        route = await view.route(view.deadline(None))
        for claim in some:
            view.runtime.cluster_map.claims.of(route.info.id, claim.prefix, claim.layer).on_removed()


async def release_claim(view: KeyspaceView[Any], layer: Layer) -> bool:
    """Remove the claim of the layer at the prefix of a view, and return whether it had one. An outage leaves it."""
    own = await find_own_claim(view, layer, view.deadline(None))
    with suppress(Unavailable, DeadlineExceeded, OutcomeUnknown):
        await remove_claims(view, [] if own is None else [own], WAIT_S)
    return own is not None


async def find_own_claim(view: KeyspaceView[Any], layer: Layer, deadline: float) -> Claim | None:
    """Return the claim of the layer at the prefix of a view. A node answers this by itself, also during an outage."""
    found = await find_claim_of(view, view.prefix + PROTECTED[layer][0], deadline)
    return found if found is not None and (found.prefix, found.layer) == (view.prefix, layer) else None


async def known_claim(view: KeyspaceView[Any], layer: Layer) -> KnownClaim:
    """Return what the client remembers of the layer at the prefix of a view."""
    route = view.known_route() or await view.route(view.deadline(None))
    return view.runtime.cluster_map.claims.of(route.info.id, view.prefix, layer)


async def keep_claimed(view: KeyspaceView[Any], layer: Layer, *, waits: bool = True) -> None:
    """Claim the prefix of a view, unless an outage postpones that. Raises InvalidRequest at a limit.

    It usually sends nothing. Only the first calls wait, and later requests run in the background. A caller that never
    `waits` gets no refusal either.
    """
    runtime = view.runtime
    known = await known_claim(view, layer)
    if known.is_claimed and not known.is_due(runtime.clock(), runtime.cluster_map.epoch):
        return

    deadline = view.deadline(None)
    if not await may_have_claims(view, deadline):
        return
    await runtime.direct_calls.move_to_loop()

    now, epoch = runtime.clock(), runtime.cluster_map.epoch
    if known.is_due(now, epoch) or (waits and known.refusal is not None):
        if known.attempt is None or known.refusal is not None:
            known.waits_until = now + WAIT_S
        known.refusal = None
        known.asks_at, known.epoch = inf, epoch
        known.attempt = runtime.tasks.start(_claim(view, layer, known))

    if not waits:
        return
    if not known.is_claimed and known.attempt is not None and now < known.waits_until:
        left_s = (deadline - now) / 2  # the other half is left for the write
        await asyncio.wait([known.attempt], timeout=min(known.waits_until - now, left_s))
    if known.refusal is not None:
        raise copy_error(known.refusal)


async def _claim(view: KeyspaceView[Any], layer: Layer, known: KnownClaim) -> None:
    clock = view.runtime.clock
    deadline = clock() + ATTEMPT_S
    try:
        if await find_own_claim(view, layer, deadline) is None:  # the changes of the metadata take turns
            known.is_claimed = False
            await add_claims(view, [Claim(view.prefix, layer)], deadline)
    except KvError as error:
        log.debug("the claim of %r is postponed: %s", view.prefix, error)
        known.refusal = error if _is_refusal(error) else None
        known.asks_at = clock() + ATTEMPT_S
    else:
        known.is_claimed = True
        known.asks_at = clock() + CONFIRM_S


def _is_refusal(error: KvError) -> bool:
    """Return whether a claim is beyond a limit or among the keys of another, so that waiting does not help."""
    return isinstance(error, InvalidRequest) and not isinstance(error, UnknownKeyspace | NotYetAvailable)


async def may_have_claims(view: KeyspaceView[Any], deadline: float) -> bool:
    route = await view.route(deadline)
    return not route.is_causal and CLAIMS.is_at(view.runtime.cluster_map.level)
