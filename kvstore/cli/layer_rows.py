"""For `import`: finds the rows of a file that belong to a collection or a queue, and writes them through that layer.

An export has the catalog of a collection behind its documents, and the jobs of a queue behind its dead letters. So the
rows that may belong to a layer wait in a temporary file until the input has ended. All others pass at once.
"""

import pickle
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from tempfile import SpooledTemporaryFile
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.cli.context import CommandRefused
from kvstore.cli.error_messages import describe_error
from kvstore.cli.file_formats.expiry import NEVER
from kvstore.cli.file_formats.pairs import REFUSED, Pair
from kvstore.cli.file_formats.streams import write_temporary
from kvstore.client.aio.claims import keep_claimed
from kvstore.client.aio.view import view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.basics.distinct_keys import DistinctKeys
from kvstore.client.basics.failed_keys import error_of_some
from kvstore.client.foundation.transactions import as_layer
from kvstore.client.sync.space import Space
from kvstore.client.sync.transaction import TransactionSpace
from kvstore.client.values import codecs
from kvstore.core.claims import Claims, claim_of
from kvstore.core.errors import DuplicateValue, InvalidRequest, TransactionTooLarge
from kvstore.indexing.entry_pages import INDEXES
from kvstore.layers.documents import stored_rows
from kvstore.layers.documents.causal import index_in
from kvstore.layers.documents.entries import CATALOG_CODEC, IndexCatalog
from kvstore.layers.documents.layout import CATALOG, DocumentKey
from kvstore.layers.documents.stored_rows import StoredDocument, catalog_in, possible_prefixes
from kvstore.layers.queues.dead_notes import parse_note
from kvstore.layers.queues.layout import DUE, KEY_END, NOTES

if TYPE_CHECKING:
    from kvstore.cli.verbs.import_keys import ImportSummary, ImportWriter

_MAY_BE_OF_LAYER: Final = re.compile(rb"doc/|index/|indexes\Z|indexes/|dropped\Z|/due/|/dead/|/dead-notes/")
HELD_BYTES_IN_MEMORY: Final = 1 << 20
OWN_ENTRIES: Final = "a collection writes its own catalog and index entries, so those of the file are not copied"


class Part(NamedTuple):
    """Pairs that are written in the same way: as plain keys, as documents, or as keys of a queue."""

    pairs: list[Pair]
    collection: bytes | None = None
    queue: bytes | None = None
    """The prefix of the collection or the queue. With one, the pairs are of the same keyspace."""
    checks_kinds: bool = True
    """Not if the file has the catalog. The documents then come from a collection, whose type may allow other values."""


class LayerRows:
    """Divides the batches of one reading of a file into parts. With `creates_indexes` it also adds missing indexes."""

    def __init__(self, writer: "ImportWriter", summary: "ImportSummary", *, creates_indexes: bool) -> None:
        self._writer = writer
        self._summary = summary
        self._creates_indexes = creates_indexes
        self._claims: dict[str, Claims] = {}
        self.line = 0
        """The first line of the rows that are being examined."""

    def parts(self, batches: Iterable[list[Pair]]) -> Iterator[Part]:
        """Raises KvError, or CommandRefused if a collection cannot get an index."""
        with SpooledTemporaryFile(HELD_BYTES_IN_MEMORY) as held, closing(DistinctKeys()) as layers:
            held_batches = 0
            for batch in batches:
                plain, others = self._divided(batch)
                if plain:
                    yield Part(plain)
                if others:
                    self._find_layers(others, layers)
                    write_temporary(held, pickle.dumps(others))
                    held_batches += 1

            held.seek(0)
            for _ in range(held_batches):
                batch = pickle.load(held)
                self.line = batch[0].line
                for keyspace in dict.fromkeys(pair.keyspace for pair in batch):
                    yield from self._parts_of([pair for pair in batch if pair.keyspace == keyspace], layers)

    def _divided(self, batch: list[Pair]) -> tuple[list[Pair], list[Pair]]:
        """Return the pairs that are certainly plain keys, and those of the others that pass the writer's check."""
        self.line = batch[0].line
        plain: list[Pair] = []
        others: list[Pair] = []
        for pair in batch:
            if _MAY_BE_OF_LAYER.search(pair.key):
                others.append(_with_one_catalog_form(pair))
            else:
                plain.append(pair)
        return plain, self._writer.check(others)

    def _find_layers(self, pairs: list[Pair], layers: DistinctKeys) -> None:
        """Add the prefix of each collection of the file with CATALOG to `layers`, and that of each queue with DUE."""
        layers.add({(pair.keyspace, queue + DUE.encode()) for pair in pairs if (queue := _queue_shown_by(pair))})
        for pair in pairs:
            if pair.key.endswith(CATALOG) and (catalog := catalog_in(pair.value)):
                layers.add([(pair.keyspace, pair.key)])
                self._create_indexes(pair, catalog)

    def _create_indexes(self, pair: Pair, catalog: IndexCatalog) -> None:
        prefix = pair.key.removesuffix(CATALOG)
        name = self._summary.context.key_text(prefix)
        unique = [index.field for index in catalog.values() if index.unique and (index.ready or index.was_ready)]
        if unique and not self._writer.has_leader(pair.keyspace):
            what = f"line {pair.line}: the unique index {unique[0]!r} of {name} needs a keyspace with a leader"
            remedy = "no document of the file was written: choose such a keyspace, or export without that index"
            raise CommandRefused(what, remedy, REFUSED)
        if not self._creates_indexes:
            return

        space = self._writer.view(pair.keyspace).space(prefix, codec=codecs.raw)
        try:
            remarks = space._thread.run(stored_rows.create_missing(space._inner, catalog))  # noqa: SLF001
        except (DuplicateValue, InvalidRequest, TransactionTooLarge) as error:
            what = f"line {pair.line}: collection {name} cannot get an index of the file: {describe_error(error)}"
            remedy = "no document of the file was written: correct that in the collection, and run the import again"
            raise CommandRefused(what, remedy, error.exit_code) from error

        for remark in remarks:
            self._summary.context.note(f"collection {name}: {remark}")

    def _parts_of(self, pairs: list[Pair], layers: DistinctKeys) -> Iterator[Part]:
        """Divide pairs of one keyspace."""
        keyspace = pairs[0].keyspace
        prefixes = {prefix for pair in pairs for prefix in possible_prefixes(pair.key)}
        in_file = {prefix for prefix in prefixes if layers.has(keyspace, prefix + CATALOG)}
        if not self._writer.has_leader(keyspace):  # it has no queues, and its replicas index plain writes
            yield Part(
                [pair for pair in pairs if (at := _collection_of(pair, in_file)) is None or self._is_document(at, pair)]
            )
            return

        view = self._writer.view(keyspace)
        if keyspace not in self._claims:  # all indexes of the file are created by now
            self._claims[keyspace] = tuple(view.claims())
        claims = self._claims[keyspace]
        in_target = view._thread.run(stored_rows.collections_among(view._inner, claims, prefixes - in_file))  # noqa: SLF001
        collections = in_file | in_target

        groups: dict[tuple[bytes | None, bytes | None], list[Pair]] = {}
        for pair in pairs:
            collection = _collection_of(pair, collections)
            if collection is None:
                queue = _queue_of(pair, claims, layers)
                stays = queue is not None and pair.expires is None  # despite a default ttl
                groups.setdefault((None, queue), []).append(replace(pair, expires=NEVER) if stays else pair)
            elif self._is_document(collection, pair):
                groups.setdefault((collection, None), []).append(pair)

        for (collection, queue), group in groups.items():
            yield Part(group, collection, queue, checks_kinds=collection not in in_file)

    def _is_document(self, collection: bytes, pair: Pair) -> bool:
        """Return whether a row of a collection is to be written, and report why not."""
        key = pair.key.removeprefix(collection)
        if key == CATALOG and catalog_in(pair.value) is None:
            why = f"{self._summary.context.key_text(pair.key)} is the catalog of a collection, but this value is none"
            self._summary.report_refused(pair.line, f"{why}, or is of a later release", "catalog")
            return False
        if not key.startswith(DocumentKey.PREFIX):
            self._summary.report_note(OWN_ENTRIES)
            return False

        try:
            stored_rows.check_document(collection, DocumentKey.decode(key).key, pair.value)
        except InvalidRequest as error:
            self._summary.report_refused(pair.line, describe_error(error), f"document {error.code}")
            return False
        return True


def _with_one_catalog_form(pair: Pair) -> Pair:
    """Return the row of one index, from a keyspace without a leader, as a catalog. Other pairs stay as they are."""
    if (index := index_in(pair.key, pair.value)) is None:
        return pair
    prefix = pair.key.removesuffix(INDEXES + index.id.encode())
    return replace(pair, key=prefix + CATALOG, value=CATALOG_CODEC.encode({index.id: index}), siblings=())


def _collection_of(pair: Pair, collections: Collection[bytes]) -> bytes | None:
    return next((prefix for prefix in possible_prefixes(pair.key) if prefix in collections), None)


def _queue_shown_by(pair: Pair) -> bytes | None:
    """Return the prefix of the queue that has written a job or a note. Any program may write `a/dead/1`."""
    if (end := KEY_END.search(pair.key)) is None:
        return None
    is_note = end[0].startswith(NOTES.encode()) and parse_note(pair.value) != (None, None)
    return pair.key[: end.start()] if is_note or end[0].startswith(DUE.encode()) else None


def _queue_of(pair: Pair, claims: Claims, layers: DistinctKeys) -> bytes | None:
    """Return the prefix of the queue, in the target or in the file, whose job, dead letter or note a pair is."""
    if (end := KEY_END.search(pair.key)) is None:
        return None

    queue = pair.key[: end.start()]
    jobs = queue + DUE.encode()
    if (claim := claim_of(claims, jobs)) is not None:  # the nodes refuse a plain write among the keys of another layer
        return queue if (claim.prefix, claim.layer) == (queue, "queue") else None
    return queue if layers.has(pair.keyspace, jobs) else None


def put_documents(
    view: Space[bytes], collection: bytes, pairs: list[Pair], absent: Collection[bytes], *, checks_kinds: bool
) -> None:
    """Write documents independently of each other, like `put_pairs`. The error's `failed` has their stored keys."""
    space = view.space(collection, codec=codecs.raw)
    start = collection + DocumentKey.PREFIX
    documents = _documents_of(collection, pairs)
    new_keys = {pair.key.removeprefix(start) for pair in pairs if pair.key in absent}

    work = stored_rows.put_in_batches(space._inner, documents, new_keys, checks_kinds=checks_kinds)  # noqa: SLF001
    if failed := space._thread.run(work):  # noqa: SLF001
        errors = {start + key: error for key, error in failed.items()}
        raise error_of_some(errors, len(pairs), has_written=len(failed) < len(pairs))


def put_documents_in(tx: TransactionSpace[bytes], collection: bytes, pairs: list[Pair], *, checks_kinds: bool) -> None:
    space = tx.space(collection, codec=codecs.raw)
    documents = _documents_of(collection, pairs)
    space._thread.run(stored_rows.put_stored(space._inner, documents, checks_kinds=checks_kinds))  # noqa: SLF001


def _documents_of(collection: bytes, pairs: list[Pair]) -> dict[bytes, StoredDocument]:
    start = collection + DocumentKey.PREFIX
    return {
        pair.key.removeprefix(start): StoredDocument(
            pair.value, stored_rows.NEVER if pair.expires == NEVER else pair.expires
        )
        for pair in pairs
    }


def for_jobs(view: Space[bytes]) -> Space[bytes]:
    """Return a space whose writes a claimed queue accepts."""
    return Space(AsyncSpace(view_of(view).of_layer()), view._thread)  # noqa: SLF001


def for_jobs_in(tx: TransactionSpace[bytes]) -> TransactionSpace[bytes]:
    return TransactionSpace(as_layer(tx._inner), tx._thread)  # noqa: SLF001


def claim_queue(view: Space[bytes], queue: bytes) -> None:
    """Raises InvalidRequest at a limit. An outage leaves the claim to the queue's next write."""
    view._thread.run(keep_claimed(view_of(view.space(queue)), "queue"))  # noqa: SLF001
