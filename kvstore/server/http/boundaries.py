"""Finds the requests that can be refused before aiohttp reads them.

A refusal through aiohttp costs about half as much as a write, so a flood would leave no time for useful work.

Bytes may be kept from aiohttp only if they are exactly one request. This module follows the usual client, which sends
each head in one piece and waits for the answer. After anything else, it leaves the connection to aiohttp for good.
"""

import re
from typing import Final

_HEAD_END: Final = b"\r\n\r\n"
_LENGTH: Final = re.compile(rb"\r\ncontent-length: ?(\d{1,12})\r\n")
_API_CALL: Final = re.compile(rb"(?:GET|PUT|POST|DELETE) /v1/\S* HTTP/1\.1\r\n")
_NEEDS_OTHER_ANSWER: Final = re.compile(rb"\n(?:origin:|connection:(?! keep-alive\r))")


class RequestBoundaries:
    """Follows the input of one connection."""

    def __init__(self) -> None:
        self._is_lost = self._awaits_answer = False
        self._missing_bytes = 0
        """What has not arrived of the latest request."""

    def feed(self, data: bytes) -> bool:
        """Return whether these bytes are one whole request, and all earlier ones are answered."""
        if self._is_lost or not data:
            return False

        begins_request = not self._missing_bytes
        if begins_request and not self._awaits_answer:
            self._missing_bytes = _size_of_request(data)
            self._awaits_answer = True

        self._missing_bytes -= len(data)
        self._is_lost = self._missing_bytes < 0
        return begins_request and not self._missing_bytes

    def on_answered(self) -> None:
        self._awaits_answer = False


def takes_fixed_refusal(request: bytes) -> bool:
    """Return whether a request calls the API, keeps its connection, and needs no headers for a browser."""
    return bool(_API_CALL.match(request)) and not _NEEDS_OTHER_ANSWER.search(_head_of(request))


def _head_of(data: bytes) -> bytes:
    """Return the head in lower case, or nothing if it is incomplete."""
    end = data.find(_HEAD_END)
    return data[: end + len(_HEAD_END)].lower() if end > 0 else b""


def _size_of_request(data: bytes) -> int:
    """Return the size of the request that begins here; 0 if that is in any doubt."""
    head = _head_of(data)
    length = _LENGTH.search(head)
    has_other_length = head.count(b"content-length") > bool(length)
    has_bare_line_feed = head.count(b"\n") > head.count(b"\r\n")
    if has_other_length or has_bare_line_feed or b"transfer-encoding" in head or b"\nupgrade:" in head:
        return 0
    return len(head) + (int(length[1]) if length else 0)
