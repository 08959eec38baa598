"""Finds the ends of JSON values in a stream, in bounded memory and without decoding them."""

import re
from codecs import BOM_UTF8
from typing import BinaryIO

from kvstore.cli.file_formats.streams import CHUNK_BYTES

DOCUMENT_BYTES_MAX = 64 << 20
"""Maximum length of a document in bytes. A longer one means that the file has another format."""
TOKEN = re.compile(rb'"(?:[^"\\]++|\\.)*+("?)|([\[{])|[\]}]', re.DOTALL)
"""A string or a bracket. Group 1 is the closing quotation mark, if the text has it. Group 2 is an opening bracket."""
_FLAT_OBJECT = re.compile(rb'\{(?:[^"{}\[\]]++|"(?:[^"\\]++|\\.)*+")*+\}', re.DOTALL)
"""An object without others inside: the usual case, found in one step."""
_SCALAR = re.compile(rb'[^\s,:\[\]{}"]+')
_SPACE = re.compile(rb"[\s,]*")
REMARKS = (b"//", b"#", b"```")
"""Comments between JSON lines, and the fence around text that was copied from Markdown."""
_LINE_END = re.compile(rb"[\r\n]")


class Scanner:
    """Reads JSON values one by one from a stream."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._text = b""
        self._at = 0
        self.line = 1

    def next_byte(self) -> bytes:
        """Skip spaces and commas. Return the next byte without consuming it; empty at the end."""
        while True:
            space = _SPACE.match(self._text, self._at)
            assert space is not None, "it matches nothing, too"
            self._advance(space.end())
            if self._at < len(self._text):
                return self._text[self._at : self._at + 1]
            if not self._more():
                return b""

    def skip(self, count: int) -> None:
        self._advance(self._at + count)

    def skip_remarks(self) -> bytes:
        """Skip comments and byte order marks, too. Return the next byte without consuming it; empty at the end."""
        while first := self.next_byte():
            while len(self._text) - self._at < len(BOM_UTF8) and self._more():
                pass
            if self._text.startswith(BOM_UTF8, self._at):
                self.skip(len(BOM_UTF8))
            elif self._text.startswith(REMARKS, self._at):
                self.skip_line()
            else:
                break
        return first

    def skip_line(self) -> None:
        while (end := _LINE_END.search(self._text, self._at)) is None:
            self._at = len(self._text)
            if not self._more():
                return
        self._advance(end.end())

    def skip_all(self) -> None:
        """Read to the end of the stream."""
        self._at = len(self._text)
        while self._more():
            self._at = len(self._text)

    def value(self) -> bytes:
        """Return the text of the next value. Raises EOFError if the file ends before it does."""
        if self.next_byte() not in (b'"', b"{", b"["):
            return self._scalar()
        if flat := _FLAT_OBJECT.match(self._text, self._at):
            return self._take(flat.end() - self._at)

        depth = 0
        length = 0
        while True:
            for token in TOKEN.finditer(self._text, self._at + length):
                if token[0][:1] == b'"':
                    if not token[1]:  # the string continues in the next chunk
                        break
                else:
                    depth += 1 if token[2] else -1
                length = token.end() - self._at
                if depth <= 0:
                    return self._take(length)
            if len(self._text) - self._at > DOCUMENT_BYTES_MAX or not self._more():
                raise EOFError

    def _scalar(self) -> bytes:
        while True:
            scalar = _SCALAR.match(self._text, self._at)
            if scalar is None:
                return self._take(1)
            if scalar.end() < len(self._text) or not self._more():
                return self._take(scalar.end() - self._at)

    def _take(self, length: int) -> bytes:
        text = self._text[self._at : self._at + length]
        self.skip(length)
        return text

    def _advance(self, at: int) -> None:
        self.line += self._text.count(b"\n", self._at, at)
        self._at = at

    def _more(self) -> bool:
        """Drop the consumed text and read another chunk. Return False at the end of the stream."""
        chunk = self._stream.read(max(CHUNK_BYTES, len(self._text) - self._at))
        self._text = self._text[self._at :] + chunk
        self._at = 0
        return bool(chunk)
