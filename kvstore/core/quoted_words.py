"""Splits a line into words as redis-cli does: `SET a "hello\\n"`."""

import re

_WORD = re.compile(rb"""("(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+'|[^\s"']\S*)(?:\s+|$)""")
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


def split_words(line: bytes) -> list[bytes]:
    """Return the words of a stripped line. Raises ValueError."""
    found = []
    at = 0
    while at < len(line):
        word = _WORD.match(line, at)
        if word is None:
            raise ValueError("a quotation mark is not closed")
        found.append(unquoted(word[1]))
        at = word.end()
    return found


def unquoted(word: bytes) -> bytes:
    """Return the text that redis-cli shows or accepts in quotation marks."""
    if word[:1] == b'"':
        return _ESCAPE.sub(_unescaped, word[1:-1])
    return word[1:-1].replace(b"\\'", b"'") if word[:1] == b"'" else word


def _unescaped(found: re.Match[bytes]) -> bytes:
    return bytes.fromhex(found[1].decode()) if found[1] else _ESCAPED.get(found[2], found[2])
