"""An index as the catalog stores it, and the terms that it has for a document (pure).

Terms are computed from the stored JSON and the catalog alone, so a writer maintains the entries also if its type
lacks the field.
"""

from hashlib import blake2b
from itertools import islice, product
from typing import Any, Final

import msgspec
from msgspec import Struct

from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.indexing.index_terms import MISSING, Reading, inverted, term_of
from kvstore.indexing.paths import COMBINATIONS_MAX, Reader, Terms, paired_terms, single_values, values_at

ID_BYTES: Final = 16
HASH_BYTES: Final = 16
ENTRIES_MAX: Final = 4_000
"""The entries of one document in all indexes. Deleting one may take a read and a write, and all fit a transaction."""
Document = dict[str, Any]


class Column(Struct, forbid_unknown_fields=True):
    """A field as an index or a query compares it."""

    path: str
    default: Any
    """The JSON value of documents that lack the field. `[]` matches nothing."""
    reading: Reading = "plain"
    descends: bool = False

    @property
    def name(self) -> str:
        return "-" * self.descends + self.path

    def directed(self, term: bytes) -> bytes:
        return inverted(term) if self.descends else term

    def term(self, value: Any) -> bytes:
        return self.directed(term_of(value, self.reading))

    def terms(self, document: Document) -> set[bytes]:
        """Return the term of the field's value, or of each element of a list. Without one the field is missing."""
        return self.terms_of(values_at(document, self.path, self.default))

    def terms_of(self, values: list[Any]) -> set[bytes]:
        return set(map(self.term, single_values(values))) or {self.directed(MISSING)}

    def default_terms(self) -> set[bytes]:
        return self.terms({})


class Index(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """An index, as the catalog stores it.

    One without `stored_columns` is *hashed*: a release before 1.0 has created it. It has the one column `field` with
    its `default`, and a term is the hash of a value's JSON text.
    """

    field: str
    """The names of its columns."""
    default: Any
    unique: bool
    id: str
    ready: bool = False
    """Whether all documents have their entries."""
    was_ready: bool = False
    """Whether it is not ready only because a rebuild has begun."""
    rebuilds: int = 0
    """The number of rebuilds that have begun."""
    # Older clients refuse a catalog with an unknown field, so they cannot write past the index. Their error quotes it.
    stored_columns: tuple[Column, ...] = msgspec.field(default=(), name="columns (upgrade this client to kvstore 1.0)")
    sorted_bytes: int = KEY_BYTES_MAX
    """The number of bytes behind the id that an entry keeps. A hash replaces the rest, so that it fits into a key."""
    is_paired: bool = msgspec.field(default=False, name="paired (upgrade this client to kvstore 2.0)")
    """Whether columns below one list take their values from the same element. Otherwise each value is combined with all
    others. It is set only where that can differ, because clients of 1.0 refuse it.
    """

    @classmethod
    def of(cls, columns: tuple[Column, ...], unique: bool, is_paired: bool, random_id: int, room: int) -> "Index":
        """`room` becomes its `sorted_bytes`."""
        index_id = f"{random_id:0{ID_BYTES}x}"
        return cls(
            name_of(columns), [], unique, index_id, stored_columns=columns, sorted_bytes=room, is_paired=is_paired
        )

    @property
    def is_hashed(self) -> bool:
        return not self.stored_columns

    @property
    def columns(self) -> tuple[Column, ...]:
        return self.stored_columns or (Column(self.field, self.default),)

    @property
    def is_whole(self) -> bool:
        """Whether every document has its entries. Before ids began with "p", a path was taken as one name."""
        may_lack_nested_values = self.is_hashed and "." in self.field and not self.id.startswith("p")
        return self.ready and not may_lack_nested_values

    def has_columns(self, columns: tuple[Column, ...]) -> bool:
        """Return whether it is the index that `create_index` makes of these columns, whatever their defaults."""
        own, given = ([(each.name, each.reading) for each in some] for some in (self.stored_columns, columns))
        return own == given

    def replaces(self, other: "Index") -> bool:
        """Return whether another index is an older form of this one."""
        if other.is_hashed:
            return other.field == self.field
        return self.is_paired and not other.is_paired and other.has_columns(self.columns)

    def term(self, column: Column, value: Any) -> bytes:
        if self.is_hashed:
            return blake2b(msgspec.json.encode(whole_as_integer(value)), digest_size=HASH_BYTES).hexdigest().encode()
        return column.term(value)

    def is_unique(self, terms: Terms) -> bool:
        """Return whether only one document may have these terms. Any number may have a null or missing value."""
        return self.unique and not any(
            term in (self.term(column, None), column.directed(MISSING))
            for column, term in zip(self.columns, terms, strict=True)
        )

    def combinations(self, document: Document | None) -> list[Terms]:
        """Return the terms of each entry of a document."""
        if document is None:
            return []
        if self.is_hashed:
            values = single_values(values_at(document, self.field, self.default))
            return sorted({(self.term(self.columns[0], value),) for value in values})
        if self.is_paired:
            return paired_terms(document, [Reader(each.path, each.default, each.terms_of) for each in self.columns])
        return [*islice(product(*(sorted(column.terms(document)) for column in self.columns)), COMBINATIONS_MAX)]

    def entry_name(self, terms: Terms, key: bytes) -> bytes:
        """Return the bytes by which an entry is sorted."""
        name = b"".join(terms) + key
        if len(name) > self.sorted_bytes:
            return name[: self.sorted_bytes] + blake2b(name, digest_size=HASH_BYTES).digest()
        return name

    def check(self, key: bytes, document: Document | None) -> None:
        """Raise InvalidRequest if the index cannot take a document."""
        # Any other index may skip objects, because a query refuses to look for one.
        for column in self.columns if self.unique else ():
            values = values_at(document, column.path, column.default)
            if len(single_values(values)) < len(values):
                raise InvalidRequest(
                    f"{key!r} has an object or an inner list in {column.path!r}, which its unique index cannot "
                    f"compare; nothing was written: drop that index, and index a path such as {column.path}.NAME",
                    key=key,
                )


def name_of(columns: tuple[Column, ...]) -> str:
    return ", ".join(column.name for column in columns)


def parsed(data: bytes | None) -> Document | None:
    """Return a stored document; None if it is absent or no JSON object."""
    try:
        document = data and msgspec.json.decode(data)
    except ValueError, RecursionError:
        return None
    return document if isinstance(document, dict) else None


def whole_as_integer(value: Any) -> Any:
    return int(value) if type(value) is float and value.is_integer() else value
