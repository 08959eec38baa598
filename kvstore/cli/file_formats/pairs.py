"""What the readers of all file formats share: the pairs that they yield, and their options."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, fields
from typing import Any

from kvstore.cli import formats
from kvstore.cli.context import CommandRefused
from kvstore.cli.file_formats.expiry import Expiry
from kvstore.cli.lexer import printable
from kvstore.core.errors import InvalidRequest

FORMATS = ("jsonl", "csv", "json", "tsv", "parquet")
REFUSED = 1
"""Exit code for files and lines that cannot be imported."""
EXPORT_FAILED = b"the export has failed or omitted keys: see its messages and export again"
"""The value in the last row of an incomplete export. The key is empty, so the row is never data."""
RECORD_ERRORS = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError)
"""What the conversion of a record with an unexpected structure raises. Only that record is refused."""


@dataclass(slots=True)  # a frozen one takes several times as long to create
class Pair:
    """One key and value, and the line of the file where they begin."""

    line: int
    key: bytes
    value: bytes
    expires: Expiry = None
    siblings: "tuple[Pair, ...]" = ()
    """The other values of the key, if it has siblings."""
    keyspace: str = ""
    """Empty: the keyspace in use."""
    expiry_source: str = field(default="", compare=False)
    """Where the file has the expiry, such as "the column ttl"."""
    may_expiry_be_data: bool = field(default=False, compare=False)
    """Whether only the name `expires` says that it is an expiry: no store has written it, and no option names it."""
    origin: str = field(default="", compare=False)
    """The part of another store that had the key, if the file may have several, such as "database 2"."""


@dataclass(frozen=True, slots=True)
class BadLine:
    """A line that is not a valid pair. Lines with the same reason are reported together, with the first detail."""

    line: int
    reason: str
    detail: str = ""

    @classmethod
    def from_error(cls, line: int, error: Exception) -> "BadLine":
        """Return the refusal that an error describes: the reason, and details in a second line."""
        if isinstance(error, RecursionError):
            return cls(line, "the record is nested too deeply")
        if not isinstance(error, ValueError):
            return cls(line, "a part of the record has an unexpected type or size", str(error))
        reason, _, detail = str(error).partition("\n")
        return cls(line, reason, detail)


@dataclass(frozen=True, slots=True)
class Note:
    """A remark about how the file is read."""

    text: str
    is_loss: bool = False
    """Whether it names data that is not imported, so that the import fails."""


Entries = Iterator[Pair | BadLine | Note]
Choices = dict[str, dict[str, Any]]
"""For each purpose, the changes of `ReadOptions` that serve it."""


class Undecided(CommandRefused):
    """A file can be read in several ways, so the user must choose. Readers raise it before their first pair."""

    def __init__(self, what: str, choices: Choices, found: str = "") -> None:
        super().__init__(what, found, REFUSED)
        self.choices = choices


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Options of import that control how a file is read. None: detect it."""

    format: str | None = None
    separator: str | None = None
    quote: str | None = None
    """The quotation mark of a table, or `none`."""
    encoding: str | None = None
    header_line: int | None = None
    no_header: bool = False
    key_column: str | None = None
    value_column: str | None = None
    whole_rows: bool = False
    """The value is the whole row or document as JSON."""
    key_format: str = "text"
    records: str | None = None
    """In a JSON object, the path of the list of documents, or "." if each field is a key. In SQLite, the table."""
    expiry_column: str | None = None
    no_expiry: bool = False
    allow_empty: bool = False

    def check_used(self, source: str, used: Collection[str]) -> None:
        """Raise CommandRefused if an option is given that the reader of this kind of file does not use."""
        for option in fields(self):
            if option.name not in (*used, "no_expiry", "allow_empty") and getattr(self, option.name) != option.default:
                what = f"--{option.name.replace('_', '-')} has no effect on {source}; nothing was written"
                raise CommandRefused(what, "leave it out", exit_code=REFUSED)

    def key(self, text: str) -> bytes:
        """Return the key that a text denotes. Raises ValueError if it is not in the key format."""
        if self.key_format == "text":
            return text.encode()
        try:
            return formats.key_from(text, self.key_format)
        except InvalidRequest as error:
            raise ValueError(str(error)) from error


def not_utf8(line: int, data: bytes) -> BadLine:
    """Return the refusal of a line in another encoding. It shows the line as Windows programs would have saved it."""
    text = printable(data.decode("cp1252", "replace").strip().encode())[:60]
    return BadLine(
        line, "not UTF-8: name the encoding, for example --encoding cp1252 for files of Windows", f"reads {text}"
    )


def quoted_names(names: Iterable[str]) -> str:
    """Return names of columns or fields for a message, in one line."""
    return ", ".join(printable(name.encode("utf-8", "surrogateescape")) or "(unnamed)" for name in names)
