"""Reads the catalog of indexes, and keeps their entries in step with documents, inside a transaction."""

from asyncio import gather
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.client.foundation.transactions import is_serializable, keyspace_of, put_until, takes_locks
from kvstore.client.values import codecs
from kvstore.core.errors import DuplicateValue, TransactionTooLarge, WrongMode
from kvstore.core.text_format import quoted
from kvstore.data_model.commands import StoredValue
from kvstore.indexing.index_format import ENTRIES_MAX, Index, parsed
from kvstore.indexing.paths import Terms, shared_parents
from kvstore.layers.documents.layout import CATALOG, DocumentKey, IndexEntry
from kvstore.layers.documents.search import Tx

EXPIRY_MARGIN_MS: Final = 120_000
"""Entries outlive their document by this time: its ttl starts at the commit, and clocks differ."""
IndexCatalog = dict[str, Index]
CATALOG_CODEC: Final = codecs.typed_json(IndexCatalog)


@dataclass(slots=True)
class _Entry:
    """What an entry stands for."""

    key: bytes
    index: Index
    is_unique: bool
    expires: int = 0


async def read_catalog(tx: Tx, for_write: bool = False) -> IndexCatalog:
    """Read the indexes. A write must conflict with their change, also at level `snapshot`."""
    info = await keyspace_of(tx)
    if info.is_leaderless:
        raise WrongMode(f"keyspace {info.name!r} is {info.mode}: use its documents outside of transactions")

    read = tx.get_for_update if for_write and not is_serializable(tx) else tx.get
    return CATALOG_CODEC.decode(await read(CATALOG, b"{}"))


async def read_documents(tx: Tx, keys: Iterable[bytes]) -> dict[bytes, StoredValue]:
    """Read documents together for an update, and return the rows of those that exist."""
    return await _read_for_update(tx, {key: DocumentKey(key).encode() for key in keys})


async def _read_for_update(tx: Tx, stored_keys: Mapping[bytes, bytes]) -> dict[bytes, StoredValue]:
    """`stored_keys` maps each key of the result to the key that is read for it."""
    reads = (tx.read_stored(stored, for_update=True) for stored in stored_keys.values())
    results = await gather(*reads, return_exceptions=True)  # no read outlives the error of another

    rows = {}
    for key, result in zip(stored_keys, results, strict=True):
        if isinstance(result, BaseException):
            raise result
        if result is not None:
            rows[key] = result
    return rows


async def update_entries(
    tx: Tx,
    indexes: Iterable[Index],
    before: Mapping[bytes, StoredValue],
    after: Mapping[bytes, StoredValue],
    beside: Sequence[Index] = (),
) -> None:
    """Change the entries of some documents from one state to the next.

    The transaction has read or written the documents for an update, and sees them as they are in `after`. The entries
    of the indexes `beside` only count towards the limit. Raises DuplicateValue, InvalidRequest or TransactionTooLarge.
    """
    indexes = list(indexes)
    old = {}
    for key, row in before.items():
        document = parsed(row.value)
        for index in indexes:
            for name, is_unique in _entries_of(index, key, index.combinations(document)).items():
                old[name] = _Entry(key, index, is_unique)

    old_counts = Counter(entry.key for entry in old.values())
    new = _new_entries(indexes, beside, after, old_counts)
    try:
        await _write_entries(tx, old, new, before)
    except TransactionTooLarge as error:
        for key, count in old_counts.items():
            if count > ENTRIES_MAX // 2:  # such a document can fill a transaction by itself, which nobody can split
                advice = "delete it before you replace it" if count <= ENTRIES_MAX else "drop an index of its lists"
                raise TransactionTooLarge(
                    f"the {count:,} index entries of {quoted(key)} do not fit this transaction; nothing was written: "
                    f"change that document in a transaction of its own, or {advice}",
                    key=key,
                ) from error
        raise


async def _write_entries(
    tx: Tx, old: dict[bytes, _Entry], new: dict[bytes, _Entry], before: Mapping[bytes, StoredValue]
) -> None:
    # An entry that stays is read, too, because a plain write of the document has made none. If a write would wait for
    # its lock, all are read, which takes the locks together.
    reads_all = takes_locks(tx)
    needed = (
        name for name, each in (old | new).items() if each.is_unique or reads_all or (name in old and name in new)
    )
    stored = await _read_for_update(tx, {name: name for name in needed})
    await _check_unique(tx, new, stored)

    for name, entry in old.items():
        # The one entry of a unique value may name another document.
        is_own = not entry.is_unique or (name in stored and stored[name].value in before)
        if is_own and name not in new:
            await tx.delete(name)
    for name, entry in new.items():
        if name not in stored or (stored[name].value, stored[name].expires) != (entry.key, entry.expires):
            await put_until(tx, name, entry.key, entry.expires)


async def delete_stale_entries(tx: Tx, names: Sequence[bytes]) -> None:
    """Delete those of these entries that the document which they name does not have."""
    indexes = (await read_catalog(tx)).values()
    entries = await _read_for_update(tx, {name: name for name in names})
    documents = await read_documents(tx, {row.value for row in entries.values()})

    valid: set[bytes] = set()
    for key, row in documents.items():
        document = parsed(row.value)
        for index in indexes:
            own = _entries_of(index, key, index.combinations(document))
            valid.update(name for name in own if name in entries and entries[name].value == key)

    for name in entries:
        if name not in valid:
            await tx.delete(name)


def _entries_of(index: Index, key: bytes, combinations: list[Terms]) -> dict[bytes, bool]:
    """Return the stored keys of a document's entries with these combinations, and whether each is unique."""
    entries = {}
    for terms in combinations:
        is_unique = index.is_unique(terms)
        entries[IndexEntry(index, terms, b"" if is_unique else key).encode()] = is_unique
    return entries


def _new_entries(
    indexes: list[Index], beside: Sequence[Index], rows: Mapping[bytes, StoredValue], old_counts: Counter[bytes]
) -> dict[bytes, _Entry]:
    entries: dict[bytes, _Entry] = {}
    for key, row in rows.items():
        document = parsed(row.value)
        expires = row.expires + EXPIRY_MARGIN_MS if row.expires else 0

        # Counting comes first, because it takes long to build many entries of long values.
        combinations = {index.id: index.combinations(document) for index in (*indexes, *beside)}
        _check_count(key, [(index, len(combinations[index.id])) for index in (*indexes, *beside)], old_counts[key])

        for index in indexes:
            index.check(key, document)
            for name, is_unique in _entries_of(index, key, combinations[index.id]).items():
                if name in entries:
                    raise _duplicate(key, index, entries[name].key)
                entries[name] = _Entry(key, index, is_unique, expires)
    return entries


def _check_count(key: bytes, counts: list[tuple[Index, int]], old_count: int) -> None:
    """Refuse a document that could not be deleted any more. One that is stored with more entries may keep as many."""
    if sum(count for _, count in counts) > max(ENTRIES_MAX, old_count):
        largest, count = max(counts, key=lambda pair: pair[1])
        raise TransactionTooLarge(
            f"{quoted(key)} would have more than {ENTRIES_MAX:,} index entries, at least {count:,} of them for "
            f"{largest.field!r}; nothing was written: shorten its lists, or store their elements as documents"
            f"{_advice_to_pair(largest)}",
            key=key,
        )


def _advice_to_pair(index: Index) -> str:
    if index.is_paired or not shared_parents(column.path for column in index.columns):
        return ""
    options = "unique=True, rebuild=True" if index.unique else "rebuild=True"
    return f". If that index mixes the elements of a list, because 1.0 has built it, call create_index with {options}"


async def _check_unique(tx: Tx, new: Mapping[bytes, _Entry], stored: Mapping[bytes, StoredValue]) -> None:
    # An entry outlives its document, so only the document that it names shows whether the value is taken.
    holders = {name: row.value for name, row in stored.items() if name in new and row.value != new[name].key}
    documents = await read_documents(tx, holders.values())

    for name, holder in holders.items():
        key, index = new[name].key, new[name].index
        document = parsed(documents[holder].value) if holder in documents else None
        if name in _entries_of(index, holder, index.combinations(document)):
            raise _duplicate(key, index, holder)


def _duplicate(key: bytes, index: Index, holder: bytes) -> DuplicateValue:
    message = f"{quoted(key)} has the {index.field!r} of {quoted(holder)}, which must be unique{_advice_to_pair(index)}"
    return DuplicateValue(message, key=holder)
