"""Plans, starts, shows and cancels the split of a keyspace. No request waits for its end, which may take hours."""

from http import HTTPStatus
from typing import Annotated, Final, Literal

from msgspec import Meta

from kvstore.core.limits import PARTITIONS_MAX
from kvstore.gateway.http.routing import Call, Route
from kvstore.gateway.http.schema import KEYSPACE_PATH, Input, Integer, KeyspaceName, Output
from kvstore.partitioning.split import SplitPlan


class SplitOptions(Input):
    """As those of `kvstore keyspace alter`."""

    partitions: Annotated[Integer, Meta(ge=1, le=PARTITIONS_MAX, description="A larger power of two.")]
    hash_tags: Annotated[bool, Meta(description="Can change only in a split from one partition.")] | None = None


class SplitState(Output):
    """The split of a keyspace. The cluster remembers only its last split; for other keyspaces the state is `none`."""

    state: Literal["none", "copying", "switching", "switched", "cancelled"]
    partitions: Annotated[int, Meta(description="How many the keyspace has now.")]
    wanted_partitions: int | None = None
    copied_share: float | None = None
    waits_for: tuple[str, ...] = ()
    reason: Annotated[str, Meta(description="Why it was cancelled.")] = ""


async def plan_split(call: Call, keyspace: KeyspaceName, body: SplitOptions) -> SplitPlan:
    """Show what a split would do, and why it would be refused."""
    return await call.client.splits.plan(keyspace, int(body.partitions), hash_tags=body.hash_tags)


async def start_split(call: Call, keyspace: KeyspaceName, body: SplitOptions) -> SplitState:
    """Begin to give a keyspace more partitions.

    This cannot be undone. Atomic batches and causal order then hold only within each new partition.
    """
    await call.client.splits.start(keyspace, int(body.partitions), hash_tags=body.hash_tags)
    return await get_split(call, keyspace)


async def get_split(call: Call, keyspace: KeyspaceName) -> SplitState:
    """Show the progress of a split, or how it has ended."""
    view = await call.client.splits.show(keyspace)
    await call.client.list_keyspaces(latest=True)
    info = await call.client.describe_keyspace(keyspace)
    if running := view.running:
        return SplitState(
            state="switching" if running.split.is_pausing else "copying",
            partitions=info.partitions,
            wanted_partitions=running.split.partitions,
            copied_share=running.copied_share,
            waits_for=running.waits_for,
        )
    if last := view.last:
        return SplitState(
            state="switched" if last.has_switched else "cancelled",
            partitions=info.partitions,
            wanted_partitions=last.split.partitions,
            reason=last.reason,
        )
    return SplitState(state="none", partitions=info.partitions)


async def cancel_split(call: Call, keyspace: KeyspaceName) -> SplitState:
    """Cancel a split, unless its switch comes first."""
    await call.client.splits.cancel(keyspace)
    return await get_split(call, keyspace)


ROUTES: Final = (
    Route("POST", f"{KEYSPACE_PATH}/split/plan", plan_split, only_reads=True),
    Route("POST", f"{KEYSPACE_PATH}/split", start_split, HTTPStatus.ACCEPTED),
    Route("GET", f"{KEYSPACE_PATH}/split", get_split),
    Route("POST", f"{KEYSPACE_PATH}/split/cancel", cancel_split),
)
