"""Lets a user who may only read a collection use the indexes of its catalog, and no others.

Without a leader, a query brings its index, and the replicas build it in memory (`node/causal/derived_indexes.py`).
Any reader could thus take the memory of all other indexes. So the node reads the catalog before it serves such a user.
"""

from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import msgspec

from kvstore.access.rights import Right
from kvstore.clocks import encoding
from kvstore.core.claims import DOCUMENTS
from kvstore.core.errors import Corruption, InvalidRequest, KvError, NotReady
from kvstore.core.text_format import quoted
from kvstore.indexing.entry_pages import INDEXES, EntryRange
from kvstore.indexing.index_format import Index
from kvstore.node.step.requests import Answer, Failure, Found, PageRequest, ReadRequest
from kvstore.server.access.caller import Caller

if TYPE_CHECKING:
    from kvstore.server.runtime import NodeRuntime, Reply

REMEMBERED_MS: Final = 60_000
REMEMBERED_MAX: Final = 10_000
_RECORDS: Final = msgspec.msgpack.Decoder(list[bytes | None])


class ListedIndexes:
    """Submits the requests for entries of one node."""

    def __init__(self, runtime: "NodeRuntime") -> None:
        self._runtime = runtime
        self._listed: set[tuple[int, bytes, bytes]] = set()
        """The keyspace, key and digest of each index that was found in its catalog lately."""
        self._forgets_at = 0

    def submit(self, caller: Caller, page: PageRequest, deadline_ms: int, reply: "Reply", sender: int) -> int:
        """Like `NodeRuntime.submit_request`, for a request that `DataRules` has allowed."""
        runtime = self._runtime
        keyspace = runtime.node.replicas.place_of(page.group).keyspace
        try:
            wanted = EntryRange.decode(page.index)
        except InvalidRequest:
            return runtime.submit_request(page, deadline_ms, reply, sender)  # the node refuses it
        key = page.start.removesuffix(DOCUMENTS) + INDEXES + wanted.index.id.encode()

        definition = msgspec.json.encode(wanted.index)
        name = (keyspace.id, key, blake2b(definition).digest())
        may_create = caller.allows(Right.WRITE, keyspace.name, key)
        if may_create or keyspace.settings.mode == "leader" or self._is_remembered(name):
            return runtime.submit_request(page, deadline_ms, reply, sender)

        deadline = runtime.clock.monotonic() + deadline_ms

        def on_read(answer: Answer) -> None:
            if not isinstance(answer, Found):
                reply(answer)
            elif definition in _definitions_in(answer):
                self._listed.add(name)
                runtime.submit_request(page, deadline - runtime.clock.monotonic(), reply, sender)
            else:
                reply(Failure.of(_refusal(caller, keyspace.name, key, wanted)))

        partition = keyspace.partitions[keyspace.partition_of(key)].id
        read = ReadRequest(partition, [key], page.level, read_quorum=page.read_quorum)
        return runtime.submit_request(read, deadline_ms, on_read, sender)

    def _is_remembered(self, name: tuple[int, bytes, bytes]) -> bool:
        now = self._runtime.clock.monotonic()
        if now >= self._forgets_at or len(self._listed) >= REMEMBERED_MAX:
            self._listed.clear()
            self._forgets_at = now + REMEMBERED_MS
        return name in self._listed


def _definitions_in(found: Found) -> list[bytes]:
    """Return the indexes in a row of a catalog, encoded as a request has them."""
    try:
        (record,) = _RECORDS.decode(found.versions)
        values = encoding.decode(record).values if record else ()
        return [msgspec.json.encode(msgspec.json.decode(value, type=Index)) for value in values]
    except ValueError, RecursionError, Corruption:  # a plain write may have left anything there
        return []


def _refusal(caller: Caller, keyspace: str, key: bytes, wanted: EntryRange) -> KvError:
    if not wanted.is_creation:  # the client may have read the catalog at another replica
        return NotReady(
            f"the index of {wanted.index.field!r} has not reached this node's catalog, or was dropped: call again"
        )
    try:
        return caller.denied(f"{Right.WRITE} on key {quoted(key)} of keyspace {quoted(keyspace)}", key=key)
    except KvError as error:  # the login has ended meanwhile
        return error
