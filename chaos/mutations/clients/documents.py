"""Rules for documents and their indexes."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, replace_with, return_true, wrap_with
from kvstore.client import document_format
from kvstore.client.aio import document_search, documents
from kvstore.client.aio.view import view_of


def _as_for_reads(read_catalog: Callable[..., Any]) -> Callable[..., Any]:
    return lambda tx, for_write=False: read_catalog(tx)


def _unconditional(replace: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, tx, key, data, ttl, expected, keep: replace(self, tx, key, data, ttl, documents._ANY, keep)


async def _keys_outside(tx: Any, source: Any, after: bytes | None, limit: int | None) -> list[bytes]:
    view = view_of(tx)
    ranges = (view.range_of(prefix, "", "", limit, True, prefix + (after or b"")) for prefix in source.prefixes)
    return await document_search._listed_keys(tx, [view.open_scan(what, view.options) for what in ranges], source)


RULES = (
    Rule(
        "documents-conflict-with-new-indexes",
        "The write of a document conflicts with a change of the catalog, also at level `snapshot`.",
        wrap_with(documents, "_catalog", _as_for_reads),
    ),
    Rule(
        "unfinished-indexes-do-not-answer",
        "`find` uses an index only if it has the entries of all documents.",
        replace_with(document_format.Index, "has_all", return_true),
    ),
    Rule(
        "builds-finish-their-own-index",
        "A backfill does not finish an index that was dropped and created again.",
        replace_with(documents, "_current", lambda catalog, index: catalog[index.field]),
    ),
    Rule(
        "unknown-fields-are-kept",
        "The write of a document keeps the stored fields that the writer's type lacks.",
        replace_with(document_format, "keep_unknown", lambda stored, known, new: new),
    ),
    Rule(
        "index-entries-outlive-documents",
        "The index entries of a document expire later than the document.",
        replace_with(documents, "EXPIRY_MARGIN_MS", 0),
    ),
    Rule(
        "updates-of-documents-are-repeated",
        "`update` begins again if another task of its transaction has written the document meanwhile.",
        wrap_with(documents.AsyncDocuments, "_replace", _unconditional),
    ),
    Rule(
        "pages-of-documents-are-validated",
        "The keys of `find` and `page` are read in the transaction; only the choice of an index is made outside.",
        replace_with(document_search, "_keys_of", _keys_outside),
    ),
)
