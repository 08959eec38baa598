"""Short calls and replies mean what their protobuf forms mean, and accept no value that those cannot have."""

import msgspec
import pytest

from kvstore.core.errors import MalformedFrame, RequestTooLarge
from kvstore.node.step.requests import Found, Receipt, Written
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.client_messages import decode_request, encode_reply, short_reply
from kvstore.wire.session_frames import SessionFrameReader, encode_session_frame
from kvstore.wire.short_calls import ShortCall, ShortRead, ShortReceipt, ShortReply, ShortWrite

UINT32_MAX, UINT64_MAX = 2**32 - 1, 2**64 - 1
WRITE = ShortCall(ShortWrite(b"commands", UINT64_MAX, 2, b"after", 3, UINT32_MAX, 1, "n2"), None, UINT64_MAX, 5, 6, 7)
READ = ShortCall(None, ShortRead([b"key"], 2, b"after", 3, True), 4, UINT32_MAX, UINT32_MAX, UINT64_MAX, True)
RECEIPT = Receipt(
    "leader", 1, 2, 3, "n1", 4, 5, 6, UINT64_MAX, 8, True, False, 9, 10, b"at", True, False, ("n2",), 11, ("n3",)
)


def reader_of(kind, short):
    reader = SessionFrameReader(kind, 200)
    reader.accept_short(short)
    return reader


def short_frame(body):
    return (2**31 + len(body)).to_bytes(4) + body


@pytest.mark.parametrize(("short", "full"), [(ShortWrite, pb.Write), (ShortRead, pb.Read), (ShortReceipt, pb.Receipt)])
def test_a_short_form_has_every_attribute_of_its_message(short, full):
    assert set(short.__annotations__) == set(full.DESCRIPTOR.fields_by_name)


@pytest.mark.parametrize("call", [WRITE, READ, ShortCall(WRITE.write, READ.read), ShortCall(None, ShortRead())])
def test_both_forms_of_a_call_are_the_same_request(call):
    (full,) = call.as_protobuf().calls
    assert decode_request(call) == decode_request(full)
    for name in ("id", "deadline_ms", "deadline_at", "is_renewal"):
        assert getattr(call, name) == getattr(full, name)


@pytest.mark.parametrize("answer", [Written(b"results", RECEIPT), Found(b"versions", RECEIPT)])
def test_both_forms_of_a_reply_are_the_same_answer(answer):
    assert ShortReceipt.__struct_fields__ == Receipt.__struct_fields__
    reader = reader_of(pb.SessionReply, ShortReply)
    reader.buffer += encode_session_frame(short_reply(7, answer, 1_000))
    assert reader.take_message().as_protobuf() == pb.SessionReply(replies=[encode_reply(7, answer)], clock_ms=1_000)


@pytest.mark.parametrize("step", [1, 7, 500])
def test_frames_of_both_forms_arrive_whole(step):
    sent = [WRITE, WRITE.as_protobuf(), READ]
    data = b"".join(map(encode_session_frame, sent))
    reader, received = reader_of(pb.SessionRequest, ShortCall), []
    for at in range(0, len(data), step):
        reader.buffer += data[at : at + step]
        received += iter(reader.take_message, None)
    assert received == sent and not reader.buffer


@pytest.mark.parametrize(
    "body",
    [
        *map(
            msgspec.msgpack.encode,
            [
                ShortCall(id=-1),
                ShortCall(group=2**32),
                ShortCall(deadline_ms=2**32),
                ShortCall(deadline_at=1.5),
                ShortCall(ShortWrite(acks=2**31)),
                ShortCall(ShortWrite(write_quorum=-1)),
                ShortCall(ShortWrite("text")),
                ShortCall(None, ShortRead([b"one", b"two"])),
                [None, None, 1, 2, 3, 4, False, "a further field"],
            ],
        ),
        b"",
        b"\x92\xc0\x91\xdd\xff\xff\xff\xff",  # four billion keys
        msgspec.msgpack.encode(WRITE).replace(b"n2", b"\xff\xff"),
        msgspec.msgpack.encode(WRITE)[:-1],
        msgspec.msgpack.encode(WRITE) + b"\0",
    ],
)
def test_an_invalid_call_is_refused(body):
    reader = reader_of(pb.SessionRequest, ShortCall)
    reader.buffer += short_frame(body)
    with pytest.raises(MalformedFrame):
        reader.take_message()


def test_a_frame_is_refused_if_it_is_too_large_or_was_not_offered():
    for reader, size in (reader_of(pb.SessionRequest, ShortCall), 201), (SessionFrameReader(pb.SessionRequest, 200), 1):
        reader.buffer += short_frame(bytes(size))
        with pytest.raises(RequestTooLarge):
            reader.take_message()
