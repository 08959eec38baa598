"""VisibleRecords: reads and watches for a layer that keeps records, and later answers from them as `get` would."""

from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from msgspec import structs

from kvstore.client.aio.data_space import AsyncDataSpace
from kvstore.client.aio.view import KeyspaceView, view_of
from kvstore.client.aio.watch import AsyncWatch
from kvstore.client.arguments.siblings import visible
from kvstore.client.foundation.foundation import Foundation
from kvstore.client.routes.routing import Route
from kvstore.client.rpc.read_requests import Row
from kvstore.client.values import codecs
from kvstore.client.values.records import Receipt, Record, Sibling, expiry_time
from kvstore.clocks.causality import PartlyExpiring, Versions
from kvstore.clocks.encoding import encode_context


@dataclass(frozen=True, slots=True)
class PartlyExpiringSibling(Sibling[bytes]):
    """A CRDT or merged value that loses a part before it `expires`. Only a read can show what is left then."""

    first_expiry: datetime | None = None


class VisibleRecords:
    """The keys of a foundation. Records and events have only the siblings that `get` considers with `resolver`.

    Values are the bytes that the application's codec would get.
    """

    def __init__(self, base: Foundation[Any]) -> None:
        view = view_of(base)
        codec = codecs.stored if isinstance(base.codec, codecs.AsStored) else codecs.raw
        self._view = _VisibleSiblings(view.runtime, view.keyspace, view.prefix, codec, view.options)
        self.keys = AsyncDataSpace(self._view)
        self.resolver = view.options.resolver

    def watch(self, prefix: str | bytes) -> AsyncWatch[bytes]:
        """Return a watch that begins with a snapshot."""
        return AsyncWatch(self._view, prefix=prefix, snapshot=True)


class _VisibleSiblings(KeyspaceView[bytes]):
    __slots__ = ()

    def record(self, route: Route, stored: bytes, row: Row | None, receipt: Receipt | None = None) -> Record[bytes]:
        if isinstance(row, Versions):
            row = visible(row, self.options.resolver)
        elif row is not None and self.hides(row.value):
            row = None  # a lock has taken the place of a value that has expired
        record = super().record(route, stored, row, receipt)
        if isinstance(row, Versions) and record.version is not None:
            # The version of a read leaves out hidden values, so it would look older than the event of their put.
            whole = structs.replace(record.version, context=encode_context(row.context))
            record = replace(record, version=whole)
        return with_expiries_of_parts(record, row)


def with_expiries_of_parts(record: Record[bytes], row: Row | None) -> Record[bytes]:
    """Return the record of a row, with a `PartlyExpiringSibling` if its parts may expire at different times."""
    if not isinstance(row, PartlyExpiring):
        return record

    first = expiry_time(row.first_expiry)
    last = expiry_time(row.last_expiry)
    siblings = tuple(PartlyExpiringSibling(each.value, each.version, last, first) for each in record.siblings)
    return replace(record, concurrent=siblings)
