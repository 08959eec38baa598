"""What the readers of all file formats share: the pairs that they yield, their options, the parser of expiry times."""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime, timedelta
from math import isfinite
from typing import Any

from msgspec import Raw

from kvstore.cli import formats
from kvstore.cli.global_options import seconds_from
from kvstore.cli.lexer import printable
from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import TTL_MS_MAX

FORMATS = ("jsonl", "csv", "json", "tsv", "parquet")
REFUSED = 1
"""Exit code for files and lines that cannot be imported."""
RECORD_ERRORS = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError)
"""What the conversion of a record with an unexpected structure raises. Only that record is refused."""


@dataclass(slots=True)  # a frozen one takes several times as long to create
class Pair:
    """One key and value, and the line of the file where they begin."""

    line: int
    key: bytes
    value: bytes
    expires: datetime | None = None
    """None: the key does not expire."""
    siblings: "tuple[Pair, ...]" = ()
    """The other values of the key, if it has siblings."""
    keyspace: str = ""
    """Empty: the keyspace in use."""
    expiry_source: str = field(default="", compare=False)
    """Where the file has the expiry, such as "the column ttl"."""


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


Entries = Iterator[Pair | BadLine | Note]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadOptions:
    """Options of import that control how a file is read. None: detect it."""

    format: str | None = None
    separator: str | None = None
    quote: str | None = None
    """The quotation mark of a table, or `none`."""
    encoding: str | None = None
    key_column: str | None = None
    value_column: str | None = None
    whole_rows: bool = False
    """The value is the whole row or document as JSON."""
    key_format: str = "text"
    records: str | None = None
    """In a JSON object, the path of the list of documents, or "." if each field is a key. In SQLite, the table."""
    no_expiry: bool = False

    @property
    def expiry_names(self) -> Collection[str]:
        """The columns and fields that are read as an expiry, in lower case."""
        return () if self.no_expiry else EXPIRY_NAMES

    def unused(self, source: str, used: Collection[str]) -> Iterator[Note]:
        """Yield a warning for each given option that the reader of this kind of file does not use."""
        for option in fields(self):
            if option.name not in (*used, "no_expiry") and getattr(self, option.name) != option.default:
                yield Note(f"warning: --{option.name.replace('_', '-')} has no effect on {source}")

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


def position_of(column: str | None) -> int | None:
    """Return the index of a column that is chosen by its number, which counts from 1. Return None for a name."""
    text = (column or "").strip()
    return int(text) - 1 if re.fullmatch(r"[0-9]{1,9}", text) else None


def find_column(names: Sequence[str], column: str) -> int | None:
    """Return the index of the column with this number, or of the only one with this name in any case."""
    position = position_of(column)
    if position is not None:
        return position if 0 <= position < len(names) else None
    matching = [index for index, name in enumerate(names) if name.lower() == column.strip().lower()]
    return matching[0] if len(matching) == 1 else None


def quoted_names(names: Any) -> str:
    """Return names of columns or fields for a message."""
    return ", ".join(str(name) if name else "(unnamed)" for name in names)


# ── expiry ────────────────────────────────────────────────────────────────────────────────────────────────────────────

INSTANTS = frozenset(
    ("expires", "expires_at", "expiresat", "expire_at", "expireat", "expire", "expiry", "expiration", "exptime")
)
"""Names of fields with a time. Names are compared in lower case."""
DURATIONS = {"ttl": 1.0, "ttl_seconds": 1.0, "ttl_s": 1.0, "expiration_ttl": 1.0, "ttl_ms": 0.001, "pttl": 0.001}
"""Names of fields with the time left, and the unit of a plain number in seconds."""
EXPIRY_NAMES = INSTANTS | DURATIONS.keys()

_GROUPED = re.compile(r"[1-9]\d{0,2}[.,\s]\d{3}")
"""86.400 and 86,400: a number with a separator of thousands, or with a fraction."""
_EPOCH_MIN = 1_000_000_000
"""Numbers from here on are times since 1970 (this is 2001): no ttl may be that long."""
_EPOCH_MS_MIN = 100_000_000_000


def expiry_from(name: str, given: Any) -> datetime | None:
    """Return when a key expires, from the field with this name in lower case. Raises ValueError."""
    if given is None or given == "" or isinstance(given, datetime):
        return given or None
    try:
        return _expiry_from(name, given)
    except ValueError as error:
        text = bytes(given).decode() if isinstance(given, Raw) else str(given)
        raise ValueError(f"{error}\ngot {text[:60]}; if it is no expiry, add --no-expiry") from None


def _expiry_from(name: str, given: Any) -> datetime | None:
    # The three forms: a large number is a time since 1970, some fields have a duration, and other text is ISO 8601.
    number = _number_from(given)
    if number is not None and number >= _EPOCH_MIN:
        try:
            return datetime.fromtimestamp(number / 1000 if number >= _EPOCH_MS_MIN else number, UTC)
        except (OverflowError, OSError, ValueError):
            raise ValueError(f"{name} must be a time before the year 10000") from None

    if name in DURATIONS:
        return _after(name, given, number)

    instant = None
    if isinstance(given, str) and number is None:
        try:
            instant = datetime.fromisoformat(given.strip())
        except ValueError:
            instant = None
    if instant is None or instant.tzinfo is None:
        raise ValueError(f"{name} must be a time with a time zone, such as 2027-01-31T08:00:00Z")
    return instant


def _number_from(given: Any) -> float | None:
    if isinstance(given, bool):
        return None
    try:
        number = float(bytes(given) if isinstance(given, memoryview) else given)
    except (TypeError, ValueError, OverflowError):
        return None
    return number if isfinite(number) else None


def _after(name: str, given: Any, number: float | None) -> datetime | None:
    """Return the end of a time to live that begins now; None if the key does not expire. Raises ValueError."""
    if number == -1:  # Redis: the key does not expire
        return None
    if isinstance(given, str) and _GROUPED.fullmatch(given.strip()):
        raise ValueError(f"{name} may have a fraction or a separator of thousands: write 86400 or 86.4s")
    try:
        seconds = number * DURATIONS[name] if number is not None else seconds_from(str(given))
    except ValueError:
        seconds = -1
    if seconds < 0 or seconds * 1000 > TTL_MS_MAX:
        raise ValueError(f"{name} must be a time to live of at most ten years, such as 3600 or 1h")
    return datetime.now(UTC) + timedelta(seconds=seconds)
