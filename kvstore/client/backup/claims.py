"""Claims (`core/claims.py`) in backups, restores and copies.

Claims are in the metadata, so no log of a partition has them. A backup lists them before and after its instant. It
stores them in a block, because a restore or a prune holds the manifests of a whole chain in memory. For an instant
between two backups, only the restored keys show the claims.
"""

from asyncio import to_thread
from collections.abc import Iterable
from contextlib import suppress
from itertools import batched
from typing import Any

import msgspec

from kvstore.client.aio.claims import CHANGED_MAX, add_claims, find_claims, may_have_claims, remove_claims
from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import KeyspaceView
from kvstore.client.arguments.options import Options
from kvstore.client.backup.blocks import BlockWriter, read_block
from kvstore.client.backup.calls import Calls
from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.manifest import Block, Manifest
from kvstore.client.values import codecs
from kvstore.core.claims import CATALOG, CLAIMS_MAX, PROTECTED, Claim, Claims, claim_of
from kvstore.core.errors import InvalidRequest, PermissionDenied, UnknownKeyspace, reason_of
from kvstore.core.format_levels import CLAIMS
from kvstore.core.staged_names import final_name
from kvstore.layers.documents.stored_rows import catalog_in
from kvstore.layers.queues.layout import DUE, KEY_END


def store_claims(claims: Claims, writer: BlockWriter) -> Block | None:
    return writer.add(msgspec.msgpack.encode(claims)) if claims else None


def whole_keyspace(calls: Calls, name: str) -> KeyspaceView[bytes]:
    return KeyspaceView(calls.runtime, name, b"", codecs.stored, Options(timeout_s=calls.patience_s))


async def all_claims(view: KeyspaceView[Any]) -> Claims:
    return await find_claims(view, b"", b"", view.deadline(None))


def unchecked(claims: Iterable[Claim]) -> Claims:
    """Return the claims so that the next `create_index` of each collection checks its indexes."""
    return tuple(dict.fromkeys(map(_unchecked, claims)))


def _unchecked(claim: Claim) -> Claim:
    return Claim(claim.prefix, claim.layer)


# ── backups ──────────────────────────────────────────────────────────────────────────────────────────────────────────


class ClaimTracker:
    """Follows the claims of the keyspaces of one backup."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._epochs: dict[int, int] = {}
        self.saved: dict[int, Claims] = {}
        """By the id of the keyspace. One `is_checked` only if it has been so since the beginning."""

    async def update(self, keyspace_id: int, name: str) -> None:
        """Call it after fetching the latest ring."""
        epoch = self._calls.runtime.cluster_map.epoch
        if self._epochs.get(keyspace_id) == epoch:  # each change of claims raises it
            return

        with suppress(UnknownKeyspace):  # it was dropped just now, after the instant
            listed = await all_claims(whole_keyspace(self._calls, name))
            kept = set(self.saved.get(keyspace_id, listed))
            self.saved[keyspace_id] = tuple(each if each in kept else _unchecked(each) for each in listed)
            self._epochs[keyspace_id] = epoch


# ── restores and copies ──────────────────────────────────────────────────────────────────────────────────────────────


async def restore_claims(
    view: KeyspaceView[bytes], catalog: Catalog, manifest: Manifest, keyspace_id: int, instant: int
) -> list[str]:
    """Give a filled keyspace the claims that it had at an instant. Return warnings."""
    keyspace = manifest.keyspace(keyspace_id)
    if instant < manifest.instant and await may_have_claims(view, view.deadline(None)):
        claims = await _claims_shown_by_keys(AsyncDataSpace(view))
    elif keyspace is not None and keyspace.claims is not None:
        block = await to_thread(read_block, catalog.target, manifest, keyspace.claims)
        claims = msgspec.msgpack.decode(block, type=Claims)
    else:
        claims = ()

    return await set_claims(view, claims) if claims else []


async def _claims_shown_by_keys(space: AsyncDataSpace[bytes]) -> Claims:
    """Return a claim for each collection that has an index, and for each queue that has a job."""
    found: set[Claim] = set()
    async for key in space.scan(keys_only=True):
        if key.endswith(CATALOG) and catalog_in(await space.get(key, b"")):
            found.add(Claim(key.removesuffix(CATALOG), "documents"))
        elif (end := KEY_END.search(key)) is not None and end[0].startswith(DUE.encode()):
            found.add(Claim(key[: end.start()], "queue"))
        if len(found) > CLAIMS_MAX:  # `set_claims` warns of that
            break

    # The key of a document or of an index entry may end like a catalog or a job.
    claims = tuple(sorted(found, key=msgspec.structs.astuple))
    return tuple(each for each in claims if claim_of(claims, each.prefix + PROTECTED[each.layer][0]) == each)


async def set_claims(view: KeyspaceView[Any], claims: Claims) -> list[str]:
    """Make these the only claims of a keyspace. A refusal gives a warning, because layers work without claims."""
    problem = f"{final_name(view.keyspace)}: plain writes can change its documents and queues"
    if not await may_have_claims(view, view.deadline(None)):
        return [f"{problem}, because claims need a leader and format level {CLAIMS.level}"] if claims else []

    present = await all_claims(view)
    wanted, equal = set(unchecked(claims)), set(present)
    try:
        await remove_claims(view, [each for each in present if _unchecked(each) not in wanted])
        for some in batched([each for each in claims if each not in equal], CHANGED_MAX, strict=False):
            await add_claims(view, some, view.deadline(None), overwrites=True)
    except (InvalidRequest, PermissionDenied) as error:
        return [f"{problem} until their applications claim them again: {reason_of(error)}"]
    return []
