"""Binary streams: the bytes of a file, decompressed, and as UTF-8 without a byte-order mark."""

import codecs
import gzip
import io
import zlib
from collections.abc import Iterable, Iterator
from compression import zstd
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from typing import IO, BinaryIO, cast

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.extensions import compression_of
from kvstore.cli.file_formats.pairs import REFUSED
from kvstore.system.text_files import WrongEncoding, encoding_of, marked_encoding

CHUNK_BYTES = 1 << 20
HEAD_BYTES = 1 << 16
"""How much of a file is looked at to detect its format."""
GZIP = b"\x1f\x8b"
ZSTD = b"\x28\xb5\x2f\xfd"


class CountingReader(io.RawIOBase):
    """A file that counts the bytes read from it, for the progress bar."""

    def __init__(self, file: BinaryIO, size: int | None) -> None:
        self._file = file
        self.size = size
        self.consumed = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: "bytearray | memoryview[int]") -> int:  # type: ignore[override]
        data = self._file.read(len(buffer))
        buffer[: len(data)] = data
        self.consumed += len(data)
        return len(data)

    def seekable(self) -> bool:
        return self._file.seekable()

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self.consumed = self._file.seek(offset, whence)
        return self.consumed


class _Joined(io.RawIOBase):
    """A stream of chunks."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: "bytearray | memoryview[int]") -> int:  # type: ignore[override]
        while not self._rest:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._rest = memoryview(chunk)
        count = min(len(buffer), len(self._rest))
        buffer[:count] = self._rest[:count]
        self._rest = self._rest[count:]
        return count


def stream_of(chunks: Iterable[bytes]) -> BinaryIO:
    """Return chunks as one buffered stream."""
    return io.BufferedReader(_Joined(chunks), CHUNK_BYTES)


def with_head(stream: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Return the beginning of a stream, and a stream that begins there again."""
    head = stream.read(HEAD_BYTES)
    return head, prepended(head, stream)


def prepended(head: bytes, stream: BinaryIO) -> BinaryIO:
    """Return a stream of `head` and then the rest of `stream`."""
    return stream_of(chain([head], iter(partial(stream.read, CHUNK_BYTES), b"")))


def copy_to_temporary(stream: BinaryIO, copy: IO[bytes]) -> None:
    """Fill a temporary file, and go back to its beginning. Raises CommandRefused if it cannot be written."""
    while chunk := stream.read(CHUNK_BYTES):
        write_temporary(copy, chunk)
    copy.seek(0)


def write_temporary(file: IO[bytes], data: bytes) -> None:
    try:
        file.write(data)
        file.flush()
    except OSError as error:
        with suppress(OSError):  # closing repeats the write, and its error would replace this one
            file.close()
        raise failed_copy(error.strerror) from error


def failed_copy(reason: object) -> CommandRefused:
    what = f"the temporary copy of the input failed: {reason}"
    return CommandRefused(what, "name a folder with more room in TMPDIR", exit_code=REFUSED)


def decompressed(stream: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Return the beginning and the stream of a file that may be compressed.

    Raises CommandRefused if it cannot be read.
    """
    head, stream = with_head(stream)
    if head.startswith(GZIP):
        return with_head(stream_of(_decompressed_chunks(gzip.GzipFile(fileobj=stream))))
    if head.startswith(ZSTD):
        return with_head(stream_of(_decompressed_chunks(zstd.ZstdFile(stream))))
    return head, stream


@contextmanager
def compressed(file: BinaryIO, name: str) -> Iterator[BinaryIO]:
    """Return a stream that writes to the file, compressed if the name ends in .gz or .zst."""
    if compression_of(name) == "gzip":
        with gzip.GzipFile(filename="", mode="wb", fileobj=file) as stream:
            yield cast(BinaryIO, stream)
    elif compression_of(name) == "zstd":
        with zstd.ZstdFile(file, "wb") as frames:
            yield cast(BinaryIO, frames)
    else:
        yield file


def _decompressed_chunks(file: io.BufferedIOBase) -> Iterator[bytes]:
    try:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk
    except (EOFError, zlib.error, gzip.BadGzipFile, zstd.ZstdError) as error:
        raise CommandRefused(f"the compressed file is damaged or cut short: {error}", exit_code=REFUSED) from error


def as_utf8(head: bytes, stream: BinaryIO, chosen: str | None) -> tuple[bytes, BinaryIO]:
    """Return a text as UTF-8 without a byte-order mark. Raises CommandRefused.

    Single bytes that are not in the encoding are kept, so that the reader can refuse their lines.
    """
    marked = marked_encoding(head)
    try:
        name = codecs.lookup(chosen or encoding_of(head)).name
    except LookupError:
        remedy = "names are for example utf-8, cp1252 and utf-16"
        raise CommandRefused(f"there is no encoding {chosen}", remedy) from None
    except WrongEncoding as error:
        raise CommandRefused(str(error), "or name its encoding, as in --encoding utf-16-le", REFUSED) from None

    if marked and marked.split("-")[:2] != name.split("-")[:2]:
        what = f"the file is not {chosen}: its byte-order mark is that of {marked.removesuffix('-sig')}"
        raise CommandRefused(what, "leave out --encoding", exit_code=REFUSED)
    name = marked or name
    if name == "utf-8":
        return head, stream
    return with_head(stream_of(_converted(io.TextIOWrapper(stream, name, errors="surrogateescape", newline=""))))


def _converted(text: io.TextIOWrapper) -> Iterator[bytes]:
    try:
        while chunk := text.read(CHUNK_BYTES):
            yield chunk.encode("utf-8", "surrogateescape")
    except UnicodeError as error:
        raise CommandRefused(f"the file is not {text.encoding}: {error}", exit_code=REFUSED) from error
