"""Rules for documents and their indexes."""

from collections.abc import Callable
from typing import Any

from chaos.mutations.patching import Rule, replace_with, return_true, wrap_with
from kvstore.client import document_format
from kvstore.client.aio import documents


def _as_for_reads(read_catalog: Callable[..., Any]) -> Callable[..., Any]:
    return lambda tx, for_write=False: read_catalog(tx)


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
)
