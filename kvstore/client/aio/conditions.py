"""What conditions have in common in the modes leaderless and multileader, where the client tests them."""

from typing import Any

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.keys import Token, context_of, is_newer_than, version_of
from kvstore.client.arguments.siblings import record_of
from kvstore.client.routes.routing import Route
from kvstore.client.values.records import Receipt, Record
from kvstore.clocks.causality import Versions
from kvstore.clocks.versions import CausalVersion
from kvstore.core.errors import CodecError, PreconditionFailed


async def expected_version(
    view: KeyspaceView[Any], key: bytes, token: Token | None, deadline: float
) -> CausalVersion | None:
    """Check that a token is a version of this stored key, and return it. Raises InvalidRequest or WrongTimeline."""
    if token is None:
        return None

    route = await view.route(deadline)
    if is_newer_than(route, token):
        await view.fetch_latest_ring(deadline)
    context_of(route, key, token)

    version = version_of(token)
    assert isinstance(version, CausalVersion), "`context_of` refuses the others"
    return version


def meets(route: Route, known: Versions, expected: CausalVersion | None) -> bool:
    """Return whether a record meets a condition. None: the key must not exist."""
    if expected is None:
        return known.is_deleted
    return expected.is_current(known, may_be_merged=route.info.conflicts.startswith("merge"))


def unmet_error(
    view: KeyspaceView[Any], route: Route, key: bytes, known: Versions, receipt: Receipt | None = None
) -> PreconditionFailed:
    """Return the error of a condition that the record of a stored key does not meet."""
    inner = key[len(view.prefix) :]
    try:
        current = view.record(route, key, known, receipt)
    except CodecError:  # the condition has failed all the same
        version = record_of(route, key, inner, known, bytes, receipt).version
        current = Record(inner, True, None, version, receipt)

    state = f"its version is {current.version}" if current.exists else "it does not exist (if_absent creates it)"
    message = f"{inner!r} does not meet the condition: {state}; nothing was written"
    return PreconditionFailed(message, key=key, current=current)
