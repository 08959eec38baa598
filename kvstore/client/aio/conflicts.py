"""AsyncConflicts: lists and restores values that were dropped in conflicts, for asyncio."""

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import ViewHolder
from kvstore.client.arguments.keys import encode_key_part
from kvstore.client.basics.argument_checks import check_limit
from kvstore.client.basics.deadlines import Duration, clocks
from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.read_requests import OperationReference, operation_of
from kvstore.client.values import codecs
from kvstore.client.values.records import Written, expiry_time
from kvstore.client.values.results import LostCount, LostValue, LostValues, LostVersion, time_of_timestamp
from kvstore.core.errors import InvalidRequest, NotFound, Unavailable
from kvstore.core.ids import OperationId
from kvstore.v1 import admin_pb2 as pb


class AsyncConflicts[V](ViewHolder[V]):
    """The conflict ledger of a space: values that were dropped or refused because of a concurrent write.

    Each node keeps the values that it dropped for a day, or as configured in its section `[conflicts]`.

    Siblings are not dropped, so they are not here: `scan_records(siblings_only=True)` lists the keys that have them.
    """

    async def show(self, lost: OperationReference | LostValue[V], *, timeout: Duration | None = None) -> LostValue[V]:
        """Return a dropped value by its id. Raises NotFound, or Unavailable if a node that may have it did not respond.

        print(await db.conflicts.show("3f9a-1c"))
        """
        return self._to_lost_value(await self._find(lost, self._view.deadline(timeout)))

    async def restore(self, lost: OperationReference | LostValue[V], *, timeout: Duration | None = None) -> Written:
        """Write a dropped value again, in place of all current values of its key. A dropped delete deletes the key.

            for lost in await db.conflicts.list("user:"):
                await db.conflicts.restore(lost)

        This is a new write, which others may overwrite. The values that it replaces are not recorded in the ledger. The
        value keeps its expiry time, or its lack of one. Raises the errors of `show` and `put`, and InvalidRequest if
        the value has expired.
        """
        view = self._view
        with view.time_limit(timeout):
            found = await self._find(lost, view.deadline(None))
            key = found.key[len(view.prefix) :]

            # In the modes leaderless and multileader, a write replaces only the values that its context covers.
            keys = AsyncDataSpace(view.with_codec(codecs.raw))
            route = await view.route(view.deadline(None))
            seen = await keys.read(key) if route.is_causal else None
            if not found.loser.HasField("value"):
                return await keys.erase(key, context=seen)

            ends = expiry_time(found.loser.expires_ms)
            if ends is not None and ends.timestamp() <= clocks.get().wall():
                raise InvalidRequest(
                    f"that value expired at {ends:%Y-%m-%d %H:%M:%S} UTC: put it if it is still wanted"
                )

            as_stored = AsyncDataSpace(view.with_codec(codecs.stored))
            return await as_stored._put_until(key, found.loser.value, ends, seen)  # noqa: SLF001

    async def count(self, prefix: str | bytes = "", *, timeout: Duration | None = None) -> LostCount:
        """Return the number of dropped values by reason, for keys with a prefix. The result also names nodes that
        did not respond.
        """
        request = pb.CountConflictsRequest(
            keyspace=self._view.keyspace, prefix=self._view.prefix + encode_key_part(prefix)
        )
        reply = await call_admin(self._runtime, request, self._view.deadline(timeout), repeatable=True)
        return LostCount(dict(sorted(reply.reasons.items())), tuple(reply.silent))

    async def list(
        self, prefix: str | bytes = "", *, limit: int | None = 100, timeout: Duration | None = None
    ) -> LostValues[V]:
        """Return the newest dropped values, for keys with a prefix, at most `limit` (None: all).

            for lost in await db.conflicts.list("user:"):
                print(lost.id, lost.key, lost.value, "lost to", lost.winner)

        The result also names nodes that did not respond. For the keys that are in conflict now, use
        `scan_records(siblings_only=True)`.
        """
        check_limit(limit, may_be_zero=True)
        deadline = self._view.deadline(timeout)
        request = pb.ListConflictsRequest(
            keyspace=self._view.keyspace, prefix=self._view.prefix + encode_key_part(prefix)
        )
        # One further value shows whether there are more. A limit of 0 means all.
        request.limit = 0 if limit is None or limit >= 1 << 31 else limit + 1

        found: dict[str, pb.LostValue] = {}
        silent: set[str] = set()
        while True:
            reply = await self._fetch_page(request, deadline)
            for value in reply.values:
                found.setdefault(value.operation, value)
            silent.update(reply.silent)
            request.before = reply.upto
            if not reply.upto or (limit is not None and len(found) > limit):
                break

        values = tuple(self._to_lost_value(value) for value in found.values())
        has_more = limit is not None and len(values) > limit
        return LostValues(values[:limit], has_more, tuple(sorted(silent)))

    async def _find(self, lost: OperationReference | LostValue[V], deadline: float) -> pb.LostValue:
        operation = lost.id if isinstance(lost, LostValue) else operation_of(lost)[0]
        request = pb.ListConflictsRequest(
            keyspace=self._view.keyspace, prefix=self._view.prefix, operation=str(operation)
        )
        reply = await self._fetch_page(request, deadline)
        if reply.values:
            return reply.values[0]
        if reply.silent:
            raise Unavailable(
                f"{' and '.join(reply.silent)} did not respond and may have {operation}; no other node has it"
            )
        raise NotFound(
            f"no node has a lost value {operation} of {self._view.keyspace}: the id is wrong, or the value is no "
            "longer kept"
        )

    async def _fetch_page(self, request: pb.ListConflictsRequest, deadline: float) -> pb.ListConflictsReply:
        page: pb.ListConflictsReply = await call_admin(self._runtime, request, deadline, repeatable=True)
        return page

    def _to_lost_value(self, value: pb.LostValue) -> LostValue[V]:
        return LostValue(
            id=OperationId.parse(value.operation),
            key=value.key[len(self._view.prefix) :],
            reason=value.reason,
            loser=self._to_lost_version(value.key, value.loser),
            winner=self._to_lost_version(value.key, value.winner) if value.HasField("winner") else None,
            noted=time_of_timestamp(value.noted),
            keyspace=self._view.keyspace,
            partition=value.partition,
            node=value.node,
        )

    def _to_lost_version(self, stored: bytes, version: pb.LostVersion) -> LostVersion[V]:
        value = self._view.decode(stored, version.value) if version.HasField("value") else None
        return LostVersion(value, time_of_timestamp(version.stamp), expiry_time(version.expires_ms))
