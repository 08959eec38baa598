"""Detects the format of a file by its name and content, and reads its pairs."""

import re
from tempfile import TemporaryFile
from typing import BinaryIO, cast

from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats import redis_commands, redis_dump, sqlite_pairs
from kvstore.cli.file_formats.csv_pairs import EXPORT_HEADER, read_csv
from kvstore.cli.file_formats.extensions import format_of
from kvstore.cli.file_formats.json_pairs import check_fields, read_json
from kvstore.cli.file_formats.json_scanner import REMARKS
from kvstore.cli.file_formats.pairs import REFUSED, Entries, ReadOptions, Undecided
from kvstore.cli.file_formats.redis_commands import read_commands, read_dump
from kvstore.cli.file_formats.streams import as_utf8, copy_to_temporary, decompressed, with_head
lazy from kvstore.cli.file_formats.parquet import read_parquet

_PART_OF_LOG = re.compile(r"\.(base\.rdb|base\.aof|incr\.aof|aof\.manifest)$")
"""Names of the files of which an append-only file consists since Redis 7."""
_OTHERS = {b"PK\x03\x04": "an Excel workbook or another ZIP file", b"\xd0\xcf\x11\xe0": "an old Excel workbook",
           b"%PDF": "a PDF"}  # fmt: skip
_MONGODB_SHELL = re.compile(rb'\s*(?:/\*[ 0-9]+\*/\s*\{|\[?\s*\{\s*"?_id"?\s*:\s*ObjectId\()')
_COLUMNS = frozenset({"key_column", "value_column", "whole_rows", "expiry_column", "key_format"})
"""The options for all files with columns or fields."""


def read_pairs(file: BinaryIO, options: ReadOptions, name: str = "") -> Entries:
    """Yield the pairs of a file, its lines that are not valid, and notes.

    Raises CommandRefused if the file has no known format.

    `name` is the name of the file, as far as it is known.
    """
    if _PART_OF_LOG.search(name):
        what = "this is one part of an append-only file of Redis, without the other changes"
        raise CommandRefused(
            what, "cat appendonlydir/*.base.* appendonlydir/*.incr.aof | kvstore import -", exit_code=REFUSED
        )
    declared = options.format or format_of(name)
    start = file.tell() if file.seekable() else None
    head, stream = decompressed(file)
    if not head:
        if options.allow_empty:
            return iter(())
        what = "the input is empty, so the command that wrote it may have failed"
        raise Undecided(what, {"if it may have no keys": {"allow_empty": True}})

    if head.startswith(sqlite_pairs.MAGIC):
        options.check_used("a SQLite database", _COLUMNS | {"records"})
        return sqlite_pairs.read_sqlite(head, stream, options, name)
    if declared == "parquet" or (options.format is None and head.startswith((b"PAR1\x15", b"PAR1\x19"))):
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

    head, stream = as_utf8(head, stream, options.encoding)
    if _MONGODB_SHELL.match(head):
        what = "this is the notation of MongoDB's shell, with comments or calls such as ObjectId(…), and not JSON"
        raise CommandRefused(what, "export the collection with mongoexport", exit_code=REFUSED)

    if declared is None and sqlite_pairs.is_sql(head):
        options.check_used("SQL", _COLUMNS | {"encoding", "records"})
        return sqlite_pairs.read_sql(stream, options)
    if declared is None and redis_commands.is_script(head):
        options.check_used("commands of Redis", {"encoding"})
        return read_commands(stream)

    if (declared or _detect(head)) in ("csv", "tsv"):
        options.check_used("CSV", _COLUMNS | {"format", "encoding", "separator", "quote", "header_line", "no_header"})
        return read_csv(stream, options, declared)
    options.check_used("JSON", _COLUMNS | {"format", "encoding", "records"})
    if start is None:
        return _read_piped_json(stream, options, has_lines=declared == "jsonl")
    check_fields(head, stream, options, has_lines=declared == "jsonl")
    file.seek(start)
    return read_json(*as_utf8(*decompressed(file), options.encoding), options)


def _read_piped_json(stream: BinaryIO, options: ReadOptions, *, has_lines: bool) -> Entries:
    """JSON is read twice, so that of a pipe needs a copy."""
    with TemporaryFile() as copy:
        copy_to_temporary(stream, copy)
        check_fields(*with_head(cast(BinaryIO, copy)), options, has_lines=has_lines)
        copy.seek(0)
        yield from read_json(*with_head(cast(BinaryIO, copy)), options)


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
