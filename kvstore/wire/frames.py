"""Frames between nodes: length, checksum, and a `Frame` of peer.proto with the messages of a step.

    frame := length:4 crc32:4 body          the numbers are big-endian, and cover only the body

A frame that fails its checksum, is too long, or does not decode raises MalformedFrame. The connection must then be
closed, because the start of the next frame is unknown.
"""

from collections.abc import Iterable
from struct import Struct

import msgspec
from google.protobuf.message import DecodeError
from zlib_ng.zlib_ng import crc32

from kvstore.core import format_levels
from kvstore.core.errors import MalformedFrame
from kvstore.core.ids import Incarnation, NodeId, ReplicaSetId
from kvstore.core.limits import REQUEST_BYTES_MAX
from kvstore.node.members.discovery import NodeState
from kvstore.node.step.effects import Addressed
from kvstore.v1 import peer_pb2 as pb
from kvstore.wire.peer_messages import decode_message, put_message

PROTOCOL = 1
HEAD = Struct(">II")
FRAME_BYTES_MAX = 4 * REQUEST_BYTES_MAX
GREETING_BYTES_MAX = 4_096
BYTES_FIELD = 2
"""The protobuf wire type of a length-delimited field."""
VARINT_BYTES_MAX = 10
TICK_BYTES_MAX = 256 << 10
"""If a step has more bytes for one peer, they are sent as several frames. The peer handles only complete frames, and
takes the sender for down while a long one crosses a slow link.
"""


def encode_frame(messages: list[Addressed]) -> bytes:
    """Encode the messages of one step for one peer."""
    return _encode(_frame_of(messages))


def _frame_of(messages: list[Addressed]) -> pb.Frame:
    frame = pb.Frame()
    for replica_set_id, message in messages:
        addressed = frame.messages.add()
        addressed.group = replica_set_id
        put_message(addressed, message)
    return frame


def encode_frames(messages: list[Addressed], bytes_max: int = TICK_BYTES_MAX) -> list[bytes]:
    """Encode the messages as frames of at most `bytes_max`; a longer message gets a frame of its own.

    A message that exceeds the largest frame, as many large siblings can, is dropped: it would end the connection.
    """
    frames: list[bytes] = []
    parts: list[bytes] = []
    size = 0
    for addressed in messages:
        part = _frame_of([addressed]).SerializeToString()  # protobuf merges messages that are concatenated
        if len(part) > FRAME_BYTES_MAX:
            continue
        if parts and size + len(part) > bytes_max:
            frames.append(_with_head(b"".join(parts)))
            parts, size = [], 0
        parts.append(part)
        size += len(part)
    if parts:
        frames.append(_with_head(b"".join(parts)))
    return frames


def encode_greeting(
    cluster: str,
    node: NodeId,
    incarnation: Incarnation,
    members: Iterable[NodeId],
    boot: int = 0,
    *,
    has_member_list: bool = False,
    receiver: str = "",
    address: str = "",
) -> bytes:
    """Encode the first frame of a connection. `members` are the nodes in the sender's list, including itself."""
    greeting = pb.Greeting(
        protocol=PROTOCOL,
        cluster=cluster,
        node=node,
        incarnation=incarnation,
        members=sorted(members),
        boot=boot,
        newest_level=format_levels.NEWEST_LEVEL,
        has_member_list=has_member_list,
        receiver=receiver,
        address=address,
    )
    return _encode(pb.Frame(greeting=greeting))


def encode_refusal(reason: str, *, is_final: bool) -> bytes:
    """Encode the answer to the greeting of a process that may be a copy. If the answer is final, that process ends."""
    return _encode(pb.Frame(refusal=reason) if is_final else pb.Frame(is_contested=True))


def encode_inquiry(*, permits: bool = False) -> bytes:
    """Encode the question whether the receiver has a cluster."""
    return _encode(pb.Frame(is_inquiry=True, permits_bootstrap=permits))


def encode_node_state(state: NodeState) -> bytes:
    """Encode the answer to an inquiry."""
    return _encode(pb.Frame(node_state=msgspec.json.encode(state)))


def _encode(frame: pb.Frame) -> bytes:
    return _with_head(frame.SerializeToString())


def _with_head(body: bytes) -> bytes:
    return HEAD.pack(len(body), crc32(body)) + body


def decode_messages(frame: pb.Frame) -> list[Addressed]:
    """Decode the messages of a frame. Raises MalformedFrame for a message that contradicts itself.

    Messages of an unknown kind are skipped, as if they had been lost: during an upgrade newer nodes send messages that
    older ones do not know, and the other messages of the frame must still arrive.
    """
    messages: list[Addressed] = []
    for addressed in frame.messages[:]:
        message = decode_message(addressed)
        if message is not None:
            messages.append((ReplicaSetId(addressed.group), message))
    return messages


class FrameReader:
    """Splits a byte stream into frames. The first comes from an unverified peer, so `first_bytes_max` limits it."""

    __slots__ = ("_buffer", "_bytes_max", "_field_at")

    def __init__(self, first_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._buffer = bytearray()
        self._bytes_max = first_bytes_max
        self._field_at = 0
        """Offset in the body of an incomplete frame at which its next field begins."""

    def feed(self, data: bytes) -> list[pb.Frame]:
        """Add bytes and return the frames that they complete. Raises MalformedFrame; the stream is then unusable."""
        buffer = self._buffer
        if not buffer and HEAD.size <= len(data) <= self._bytes_max:
            length, checksum = HEAD.unpack_from(data)
            if len(data) == HEAD.size + length:  # the usual case: exactly one frame
                self._bytes_max = FRAME_BYTES_MAX
                return [_decode(data[HEAD.size :], checksum)]
        buffer += data
        frames: list[pb.Frame] = []
        at = 0
        while len(buffer) - at >= HEAD.size:
            length, checksum = HEAD.unpack_from(buffer, at)
            if length > self._bytes_max:
                raise MalformedFrame(f"a frame of {length} bytes: at most {self._bytes_max} are allowed")
            end = at + HEAD.size + length
            if len(buffer) < end:
                self._check_partial_frame(at + HEAD.size)
                break
            frames.append(_decode(bytes(buffer[at + HEAD.size : end]), checksum))
            self._bytes_max = FRAME_BYTES_MAX
            self._field_at = 0
            at = end
        if at:
            del buffer[:at]
        return frames

    def _check_partial_frame(self, body_at: int) -> None:
        """Check an incomplete frame. Raises MalformedFrame if another frame begins where a field of this one should.

        In that case the length is damaged, which no checksum covers: the reader would wait for megabytes, and receive
        no message from the peer meanwhile.
        """
        while (tag := _decode_varint(self._buffer, body_at + self._field_at)) is not None:
            number, kind = divmod(tag[0], 8)
            if number == 0:  # no field has number 0, and the first byte of every frame length is below 8
                raise MalformedFrame("a frame is shorter than its length field says")
            size = _decode_varint(self._buffer, tag[1])
            if kind != BYTES_FIELD or size is None:  # a field that only newer nodes know
                return
            self._field_at = size[1] + size[0] - body_at  # where the field's content begins, plus its length


def _decode_varint(data: bytearray, at: int) -> tuple[int, int] | None:
    """Decode the protobuf varint at that offset. Return it and the offset after it; None if it is incomplete."""
    number = 0
    for position, byte in enumerate(data[at : at + VARINT_BYTES_MAX]):
        number |= (byte & 0x7F) << 7 * position
        if byte < 0x80:
            return number, at + position + 1
    return None


def _decode(body: bytes, checksum: int) -> pb.Frame:
    if crc32(body) != checksum:
        raise MalformedFrame("a frame fails its checksum")
    try:
        return pb.Frame.FromString(body)
    except DecodeError as error:
        raise MalformedFrame(f"not a frame: {error}") from error
