"""Frames of sessions, however the bytes are split."""

import pytest

from kvstore.core.errors import MalformedFrame, RequestTooLarge
from kvstore.v1 import kv_pb2 as pb
from kvstore.wire.session_frames import TOKEN_BYTES, SessionFrameReader, encode_session_frame

MESSAGES = [pb.SessionRequest(calls=[pb.Call(id=1)]), pb.SessionRequest(), pb.SessionRequest(moves=True)]


@pytest.mark.parametrize("step", [1, 3, 17, 100])
def test_token_and_messages_arrive_whole(step: int) -> None:
    data = b"t" * TOKEN_BYTES + b"".join(map(encode_session_frame, MESSAGES))
    reader, token, messages = SessionFrameReader(pb.SessionRequest, 100), None, []
    for at in range(0, len(data), step):
        reader.buffer += data[at : at + step]
        token = token or reader.take_token()
        while token and (message := reader.take_message()) is not None:
            messages.append(message)
    assert (token, messages, reader.buffer) == (b"t" * TOKEN_BYTES, MESSAGES, b"")


@pytest.mark.parametrize(("data", "error"), [(b"\0\0\0\x65", RequestTooLarge), (b"\0\0\0\1\xff", MalformedFrame)])
def test_invalid_frames_are_refused(data: bytes, error: type[Exception]) -> None:
    reader = SessionFrameReader(pb.SessionRequest, 100)
    reader.buffer += data
    with pytest.raises(error):
        reader.take_message()
