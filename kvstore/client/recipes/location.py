"""Location: the keys of a recipe, and the parts of the client that it uses."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

from kvstore.client.codecs import Codec
from kvstore.client.deadlines import Duration
from kvstore.client.options import Options
from kvstore.client.records import KeyspaceInfo
from kvstore.client.rpc.runtime import ClientRuntime

if TYPE_CHECKING:
    from kvstore.client.aio.data_space import AsyncDataSpace

V = TypeVar("V")


@dataclass(slots=True, kw_only=True)
class Location(Generic[V]):
    """Created by a space for one recipe."""

    runtime: ClientRuntime
    keyspace: str
    prefix: bytes
    codec: Codec[V]
    keys: "AsyncDataSpace[bytes]"
    """The keys without a codec, and with these `options`."""
    options: Options
    deadline_of: Callable[[Duration | None], float]
    """Returns the deadline of a call that begins now with this timeout. Raises DeadlineExceeded."""
    has_found_keyspace: bool = False
    """Whether `info` has ever succeeded. If so, a missing keyspace is not a misspelled name."""

    async def info(self, timeout: Duration | None = None) -> KeyspaceInfo:
        """Return the settings of the keyspace that has the name now. It usually needs no request."""
        info = await self.keys.info(timeout=timeout)
        self.has_found_keyspace = True
        return info
