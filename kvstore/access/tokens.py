"""The text of a token: a prefix for secret scanners, the id of the token, and 256 random bits."""

import re
from typing import Final

TOKEN: Final = re.compile(r"kvt_([0-9a-f]{12})_[0-9a-f]{64}")
RANDOM_BYTES: Final = 6 + 32


def format_token(random_bytes: bytes) -> str:
    return f"kvt_{random_bytes[:6].hex()}_{random_bytes[6:].hex()}"


def token_id(token: str) -> str:
    """Return the id of a token, which is no secret; empty if the text is no token.

    >>> token_id(format_token(bytes(range(RANDOM_BYTES)))), token_id("kvt_")
    ('000102030405', '')
    """
    found = TOKEN.fullmatch(token)
    return found[1] if found else ""
