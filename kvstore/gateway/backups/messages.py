"""The messages between a node and its backup worker. Each is MessagePack, after its length in four bytes."""

from asyncio import StreamReader, StreamWriter
from typing import Any, Final

import msgspec

from kvstore.client.backup.schedule_state import Settings
from kvstore.v1 import access_pb2, admin_pb2, ring_pb2

REPLY_TYPES: Final[dict[Any, Any]] = {
    admin_pb2.GetRingRequest: ring_pb2.Ring,
    admin_pb2.BackupMarkRequest: admin_pb2.BackupReply,
    admin_pb2.BackupPageRequest: admin_pb2.BackupReply,
    admin_pb2.BackupLogRequest: admin_pb2.BackupReply,
    admin_pb2.BackupMarksRequest: admin_pb2.BackupReplies,
    admin_pb2.BackupLogsRequest: admin_pb2.BackupReplies,
    admin_pb2.ListClaimsRequest: admin_pb2.ListClaimsReply,
    access_pb2.BackupAccessRequest: access_pb2.BackupAccessReply,
}
"""The only calls that a worker can make."""
REQUEST_TYPES: Final = {kind.__name__: kind for kind in REPLY_TYPES}


class Job(msgspec.Struct, frozen=True, tag=True):
    """The first message of the node."""

    settings: Settings
    origin: int


class Call(msgspec.Struct, frozen=True, tag=True):
    number: int
    kind: str
    request: bytes
    timeout_ms: int


class Reply(msgspec.Struct, frozen=True, tag=True):
    number: int
    body: bytes
    is_failure: bool = False


class Progress(msgspec.Struct, frozen=True, tag=True):
    """The worker has copied, verified or removed something."""


class Outcome(msgspec.Struct, frozen=True, tag=True):
    """The last message of the worker. It has both a backup and an error if only the prune has failed."""

    backup: str = ""
    warnings: tuple[str, ...] = ()
    error_code: str = ""
    error: str = ""


Message = Job | Call | Reply | Progress | Outcome
_DECODER: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def send(writer: StreamWriter, message: Message) -> None:
    body = msgspec.msgpack.encode(message)
    if not writer.is_closing():
        writer.writelines([len(body).to_bytes(4), body])


async def receive(reader: StreamReader) -> Message:
    """Raises EOFError or ConnectionError when the other process has ended."""
    size = int.from_bytes(await reader.readexactly(4))
    return _DECODER.decode(await reader.readexactly(size))
