"""Completes the requests of hand-written health probes, such as `printf 'GET /healthz HTTP/1.1\\n\\n' | nc`.

They may lack the header Host and carriage returns, which aiohttp requires. Only the first request of a connection is
completed, and it becomes the last one: so a proxy and the node cannot disagree about where the next one begins.
"""

import re
from typing import Final

_HEAD_END: Final = re.compile(rb"\r?\n\r?\n")
_LINE_END: Final = re.compile(rb"\r?\n")
_TLS_HANDSHAKE: Final = b"\x16"


def with_complete_head(data: bytes) -> bytes | None:
    r"""Return the first bytes of a connection as aiohttp accepts them; None if the head has not ended yet.

    >>> with_complete_head(b"GET /healthz HTTP/1.1\n\n")
    b'GET /healthz HTTP/1.1\r\nHost:\r\nConnection: close\r\n\r\n'
    """
    if data.startswith(_TLS_HANDSHAKE):  # no head will follow, and aiohttp refuses it at once
        return data
    end = _HEAD_END.search(data)
    if end is None:
        return None
    lines = _LINE_END.split(data[: end.start()])
    if not any(line.lower().startswith(b"host:") for line in lines):
        lines.append(b"Host:")
    elif end.group() == b"\r\n\r\n":
        return data
    return b"\r\n".join([*lines, b"Connection: close", b"", data[end.end() :]])
