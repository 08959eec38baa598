"""Sends the two edits that CRDTs have in the modes leaderless and multileader: `Increment` and `Expire`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kvstore.client.aio.view import KeyspaceView
from kvstore.client.crdt_rows import state_of
from kvstore.client.rpc.routing import Route
from kvstore.client.rpc.write_requests import SingleWrites, UnretriableWrites
from kvstore.clocks.causality import Context, Versions
from kvstore.clocks.encoding import encode_context
from kvstore.clocks.versions import Version
from kvstore.core.errors import KvError, OutcomeUnknown, reason_of
from kvstore.core.format_levels import Feature, require_level
from kvstore.core.text_format import quoted
from kvstore.crdt.maps import TypeDiffers, value_at
from kvstore.crdt.updates import Type
from kvstore.data_model import edits
from kvstore.data_model.commands import Kind


async def send_crdt_edit(
    view: KeyspaceView[Any],
    route: Route,
    key: bytes,
    edit: edits.Increment | edits.Expire,
    deadline: float,
    *,
    ttl_ms: int = 0,
    seen: Context | None = None,
) -> Version | None:
    """Send an edit of a stored key to a replica that has the writes in `seen`. Return None if it finds no value."""
    require_level(Feature.CRDT_EDITS, view.runtime.cluster_map.level)
    request_type = UnretriableWrites if isinstance(edit, edits.Increment) else SingleWrites
    batcher = view.runtime.batchers.writes(route, view.options.write_mode(route.info), batch_type=request_type)
    context = encode_context(seen) if seen else b""
    encoded = edits.encode(edit)
    version: Version | None = await batcher.submit(Kind.EDIT.value, key, encoded, 0, 0, deadline, context, ttl_ms)
    return version


@contextmanager
def after_addition(key: bytes) -> Iterator[None]:
    """Turn the errors that follow an addition into OutcomeUnknown: after a definite one the caller would add again."""
    try:
        yield
    except KvError as error:
        message = f"the addition to {quoted(key)} was written, but its sum is unknown; do not repeat it"
        raise OutcomeUnknown(f"{message}: {reason_of(error)}", key=key) from error


def sum_in(key: bytes, known: Versions, amount: int, path: tuple[str, ...] = ()) -> int:
    """Return the sum that a read has found after an addition; its amount if the counter has expired or is deleted."""
    try:
        total: int | None = value_at(state_of(key, known).fields, path, Type.COUNTER)
    except TypeDiffers:  # the key was deleted and created again
        total = None
    return amount if total is None else total
