"""Detects the format of a file by its name and content, and reads its pairs."""

import re
from typing import BinaryIO

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats import redis_commands, redis_dump, sqlite_pairs
from kvstore.cli.file_formats.csv_pairs import EXPORT_HEADER, read_csv
from kvstore.cli.file_formats.json_pairs import read_json
from kvstore.cli.file_formats.json_scanner import REMARKS
from kvstore.cli.file_formats.pairs import REFUSED, Entries, ReadOptions
from kvstore.cli.file_formats.redis_commands import read_commands, read_dump
from kvstore.cli.file_formats.streams import as_utf8, decompressed
lazy from kvstore.cli.file_formats.parquet import read_parquet

_EXTENSIONS = {"csv": "csv", "tsv": "tsv", "tab": "tsv", "json": "json", "jsonl": "json", "ndjson": "json"}
_COMPRESSED = re.compile(r"\.(gz|zst|zstd)$", re.IGNORECASE)
_PART_OF_LOG = re.compile(r"\.(base\.rdb|base\.aof|incr\.aof|aof\.manifest)$")
"""Names of the files of which an append-only file consists since Redis 7."""
_OTHERS = {b"PK\x03\x04": "an Excel workbook or another ZIP file", b"\xd0\xcf\x11\xe0": "an old Excel workbook",
           b"%PDF": "a PDF"}  # fmt: skip
_MONGODB_SHELL = re.compile(rb'\s*(?:/\*[ 0-9]+\*/\s*\{|\[?\s*\{\s*"?_id"?\s*:\s*ObjectId\()')
_COLUMNS = frozenset({"key_column", "value_column", "whole_rows", "expiry_column", "key_format"})
"""The options for all files with columns or fields."""


def read_pairs(stream: BinaryIO, options: ReadOptions, name: str = "") -> Entries:
    """Yield the pairs of a file, its lines that are not valid, and notes.

    Raises CommandRefused if the file has no known format.

    `name` is the name of the file, as far as it is known.
    """
    if _PART_OF_LOG.search(name):
        what = "this is one part of an append-only file of Redis, without the other changes"
        raise CommandRefused(
            what, "cat appendonlydir/*.base.* appendonlydir/*.incr.aof | kvstore import -", exit_code=REFUSED
        )
    head, stream = decompressed(stream)
    if head.startswith(sqlite_pairs.MAGIC):
        options.check_used("a SQLite database", _COLUMNS | {"records"})
        return sqlite_pairs.read_sqlite(head, stream, options, name)
    is_parquet = head.startswith((b"PAR1\x15", b"PAR1\x19")) or name.lower().endswith(".parquet")
    if options.format == "parquet" or (options.format is None and is_parquet):
        options.check_used("Parquet", _COLUMNS | {"format"})
        return read_parquet(stream, options)
    if head.startswith(redis_dump.MAGICS):
        options.check_used("a dump of Redis", ())
        return read_dump(stream)
    if redis_commands.is_resp(head):
        options.check_used("commands of Redis", ())
        return read_commands(stream)
    for magic, what in _OTHERS.items():
        if head.startswith(magic):
            raise CommandRefused(f"this is {what}, not a text file", "save it as CSV UTF-8", exit_code=REFUSED)
    return _read_text(*as_utf8(head, stream, options.encoding), options, name)


def _read_text(head: bytes, stream: BinaryIO, options: ReadOptions, name: str) -> Entries:
    if _MONGODB_SHELL.match(head):
        what = "this is the notation of MongoDB's shell, with comments or calls such as ObjectId(…), and not JSON"
        raise CommandRefused(what, "export the collection with mongoexport", exit_code=REFUSED)

    if options.format is None and sqlite_pairs.is_sql(head):
        options.check_used("SQL", _COLUMNS | {"encoding", "records"})
        return sqlite_pairs.read_sql(stream, options)
    if options.format is None and redis_commands.is_script(head):
        options.check_used("commands of Redis", {"encoding"})
        return read_commands(stream)

    extension = _COMPRESSED.sub("", name).rpartition(".")[2].lower()
    declared = options.format or _EXTENSIONS.get(extension)
    if (declared or _detect(head)) in ("csv", "tsv"):
        options.check_used("CSV", _COLUMNS | {"format", "encoding", "separator", "quote"})
        return read_csv(stream, options, declared)
    options.check_used("JSON", _COLUMNS | {"format", "encoding", "records"})
    return read_json(head, stream, options)


def _detect(head: bytes) -> str:
    """Return the format of a text by its first lines.

    Raises CommandRefused for binary data, and for lines of etcdctl.
    """
    if EXPORT_HEADER.match(head.decode("latin-1")):
        return "csv"
    if b"\0" in head[:100]:
        raise CommandRefused("this is not a text file", "import reads JSON, CSV and TSV: see kvstore help import",
                             exit_code=REFUSED)  # fmt: skip
    if re.match(rb"\s*[\[{]", head):
        return "json"
    lines = [line.startswith(b'{"') for line in head.splitlines() if line and not line.startswith(REMARKS)]
    if len(lines) > 1 and not any(lines[::2]) and all(lines[1::2]):
        raise CommandRefused("keys and values are in turn on lines of their own, and may have line breaks themselves",
                             "export them as JSON: etcdctl get --prefix '' -w json", exit_code=REFUSED)  # fmt: skip
    return "json" if any(lines) else "csv"
