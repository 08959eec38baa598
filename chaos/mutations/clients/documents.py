"""Rules for documents and their indexes."""

from collections.abc import Callable
from copy import copy
from typing import Any

from msgspec import structs

from chaos.mutations.patching import Rule, do_nothing, replace_with, return_true, wrap_with
from kvstore.indexing import index_format
from kvstore.layers.documents import document_format, documents
from kvstore.layers.documents import entries as document_entries
from kvstore.layers.documents import indexes as document_indexes
from kvstore.layers.documents import pages as document_pages
from kvstore.layers.documents import query as document_query
from kvstore.layers.documents import search as document_search
from kvstore.node.causal.derived_indexes import DerivedIndexes
from kvstore.node.requests import write_intake
from kvstore.replication.leaderless import range_reads
from kvstore.replication.summaries import Summary


def _as_for_reads(read_catalog: Callable[..., Any]) -> Callable[..., Any]:
    return lambda tx, for_write=False: read_catalog(tx)


def _unconditional(replace: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, tx, written, ttl, expected, keep: replace(self, tx, written, ttl, documents._ANY, keep)


async def _accept_any_keyspace(tx: Any, keyspace_id: int) -> None:
    return None


async def _accept_any_text(*arguments: Any) -> None:
    return None


def _scan_outside(rows: Any, start: bytes, end: bytes, limit: int) -> Any:
    return rows._base.keys.scan(start=start, end=end, limit=limit)


def _with_first_sibling(values_of: Callable[..., Any]) -> Callable[..., Any]:
    def mutated(*arguments: Any) -> Any:
        values = values_of(*arguments)
        return values._replace(documents=values.documents and values.documents[:1])

    return mutated


def _of_one_replica(entries_of_all: Callable[..., Any]) -> Callable[..., Any]:
    def mutated(state: Any, page: Any, answered: int) -> Any:
        page.responses.clear()
        return entries_of_all(state, page, answered)

    return mutated


def _with_whole_keys(ranges_of: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments: [
        each._replace(position=slice(each.position.start, None)) for each in ranges_of(*arguments)
    ]


def _staying_ready(begin: Callable[..., Any]) -> Callable[..., Any]:
    def mutated(new: Any, rebuild: bool, catalog: Any) -> Any:
        index = copy(begin(new, rebuild, catalog))
        for each in catalog.values():
            each.ready |= each.was_ready
        return index

    return mutated


def _ignoring_rebuilds(finish: Callable[..., Any]) -> Callable[..., Any]:
    return lambda index, catalog: finish(catalog.get(index.id, index), catalog)


def _unpaired(combinations: Callable[..., Any]) -> Callable[..., Any]:
    return lambda index, document: combinations(structs.replace(index, is_paired=False), document)


def _without_other_indexes(update_entries: Callable[..., Any]) -> Callable[..., Any]:
    return lambda tx, indexes, before, after, beside=(): update_entries(tx, indexes, before, after)


def _without_conditions(seal_of: Callable[..., Any]) -> Callable[..., Any]:
    return lambda query, prefix: seal_of(query._replace(wanted=()), prefix)


RULES = (
    Rule(
        "claims-refuse-plain-writes",
        "Nodes refuse a write to the keys of a claimed collection unless its layer has made it.",
        replace_with(write_intake, "check_claims", do_nothing),
    ),
    Rule(
        "documents-conflict-with-new-indexes",
        "The write of a document conflicts with a change of the catalog, also at level `snapshot`.",
        wrap_with(documents, "read_catalog", _as_for_reads),
    ),
    Rule(
        "unfinished-indexes-do-not-answer",
        "`find` uses an index only if it has the entries of all documents.",
        replace_with(index_format.Index, "is_whole", property(return_true)),
    ),
    Rule(
        "builds-finish-their-own-index",
        "A backfill does not finish an index that was dropped and created again.",
        replace_with(document_indexes, "_current", lambda catalog, index: [*catalog.values()][-1]),
    ),
    Rule(
        "unknown-fields-are-kept",
        "The write of a document keeps the stored fields that the writer's type lacks.",
        replace_with(document_format, "keep_unknown", lambda stored, known, new: new),
    ),
    Rule(
        "index-entries-outlive-documents",
        "The index entries of a document expire later than the document.",
        replace_with(document_entries, "EXPIRY_MARGIN_MS", 0),
    ),
    Rule(
        "updates-of-documents-are-repeated",
        "`update` begins again if another task of its transaction has written the document meanwhile.",
        wrap_with(documents.AsyncDocuments, "_replace", _unconditional),
    ),
    Rule(
        "pages-of-documents-are-validated",
        "The keys of `find` and `page` are read in the transaction; only the choice of an index is made outside.",
        replace_with(document_search.TransactionRows, "scan", _scan_outside),
    ),
    Rule(
        "indexes-answer-only-what-they-list",
        "A query uses no index that has another default than its type, or that tells equal values apart.",
        replace_with(document_query.Wanted, "is_listed_in", return_true),
    ),
    Rule(
        "cut-entries-are-read-together",
        "A round of a search does not end among long entries that are equal up to their cut.",
        wrap_with(document_search, "_ranges_of", _with_whole_keys),
    ),
    Rule(
        "undeclared-text-is-not-ordered",
        "A page is not ordered by text that may be times or decimals, unless the field has a declared type.",
        replace_with(documents, "check_undeclared_text", _accept_any_text),
    ),
    Rule(
        "rebuilt-indexes-do-not-answer",
        "An index answers no query from the beginning of a rebuild until one has succeeded.",
        wrap_with(document_indexes, "_begin", _staying_ready),
    ),
    Rule(
        "only-the-last-rebuild-finishes",
        "A backfill does not finish an index whose rebuild has begun after it listed the documents.",
        wrap_with(document_indexes, "_finish", _ignoring_rebuilds),
    ),
    Rule(
        "backfills-end-in-their-keyspace",
        "A backfill does not finish an index in a keyspace that has replaced the one in which it began.",
        replace_with(document_indexes, "_check_not_replaced", _accept_any_keyspace),
    ),
    Rule(
        "indexes-pair-the-fields-of-an-element",
        "An entry of an index takes the fields below one list from the same element.",
        wrap_with(index_format.Index, "combinations", _unpaired),
    ),
    Rule(
        "documents-stay-deletable",
        "A backfill counts a document's entries in all indexes, so that one transaction can still delete them.",
        wrap_with(document_indexes, "update_entries", _without_other_indexes),
    ),
    Rule(
        "cursors-belong-to-their-query",
        "A page refuses the cursor of a query with other conditions.",
        wrap_with(document_pages, "_seal_of", _without_conditions),
    ),
    Rule(
        "derived-indexes-follow-their-rows",
        "A replica without a leader changes its indexes with each record, whatever brings it.",
        replace_with(DerivedIndexes, "on_change", do_nothing),
    ),
    Rule(
        "derived-indexes-list-all-siblings",
        "A replica without a leader has the entries of each sibling of a document.",
        wrap_with(DerivedIndexes, "_values_of", _with_first_sibling),
    ),
    Rule(
        "queries-list-the-entries-of-a-quorum",
        "A leaderless query reads the documents that any replica of its read quorum lists.",
        wrap_with(range_reads, "_entries_of_all", _of_one_replica),
        mode="leaderless",
    ),
    Rule(
        "queries-read-where-a-quorum-differs",
        "With a merge function, a leaderless query reads the documents whose siblings differ within its quorum.",
        replace_with(Summary, "differing_keys", lambda summary, encoded: set()),
        mode="leaderless",
    ),
)
