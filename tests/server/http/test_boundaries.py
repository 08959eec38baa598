"""Only bytes that are exactly one request may be kept from aiohttp."""

from itertools import accumulate, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.http.boundaries import RequestBoundaries, takes_fixed_refusal

GET = b"GET /v1/a HTTP/1.1\r\nHost: h\r\n\r\n"
PUT = b"PUT /v1/a HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(GET)
REQUESTS = [
    [GET],
    [PUT, GET],
    [PUT.replace(b": ", b":\t "), GET],
    [PUT.replace(b"\r", b""), GET],
    [b"GET /v1/a HTTP/1.1\r\nQuoted: ", GET],
    [b"PUT /v1/a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", b"%x\r\n" % len(GET), GET, b"\r\n", b"0\r\n\r\n"],
]
"""Each in pieces, of which one looks like a request."""


@given(st.lists(st.sampled_from(REQUESTS), min_size=1, max_size=4), st.data())
def test_a_whole_request_is_the_next_one_to_answer_however_the_input_is_cut(requests, data):
    pieces = [piece for request in requests for piece in request]
    stream = b"".join(pieces)
    spans = list(pairwise(accumulate((len(b"".join(each)) for each in requests), initial=0)))
    cuts = [end for end in accumulate(map(len, pieces)) if data.draw(st.booleans())]

    boundaries = RequestBoundaries()
    for start, end in pairwise([0, *cuts, len(stream)]):
        if boundaries.feed(stream[start:end]):
            assert (start, end) == spans[0]
        if spans and spans[0][0] < end and data.draw(st.booleans()):
            del spans[0]
            boundaries.on_answered()


def test_a_body_that_follows_its_head_leaves_later_requests_whole():
    boundaries = RequestBoundaries()
    assert not boundaries.feed(PUT) and not boundaries.feed(GET)
    for request in (GET, PUT + GET):
        boundaries.on_answered()
        assert boundaries.feed(request) and takes_fixed_refusal(request)


@pytest.mark.parametrize(
    "change",
    [
        (b"GET", b"HEAD"),
        (b"v1/a", b"healthz"),
        (b"1.1", b"1.0"),
        (b"Host", b"Origin"),
        (b"Host: h", b"Connection: close"),
    ],
)
def test_requests_that_need_another_answer(change):
    assert not takes_fixed_refusal(GET.replace(*change))
