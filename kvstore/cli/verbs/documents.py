"""kvstore documents: lists collections and their indexes, and finds, gets, puts and deletes their documents."""

from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Any, Final

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.formats import iso_time, wall_ms
from kvstore.cli.listings import limit_option, limited_rows
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.registry import CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, Column, DoneResult, Shape, TableResult, ValueResult
from kvstore.cli.verbs.data import KEY, VALUE
from kvstore.client.basics.omitted import or_omitted
from kvstore.core.errors import InvalidRequest, NotFound
lazy from kvstore.client.values import codecs
lazy from kvstore.layers.documents.json_documents import IndexInfo, JsonDocuments
lazy from kvstore.layers.documents.json_values import exact_json
lazy from kvstore.layers.documents.listing import collections_below
lazy from kvstore.layers.documents.pages import Page

PAGE_DOCUMENTS: Final = 100


class _Collection:
    """Runs the calls of a collection, which exists only for asyncio, on the thread of the client."""

    def __init__(self, context: Context, prefix: bytes) -> None:
        self._context = context
        self._prefix = prefix
        self._space = context.db.space(prefix, codec=codecs.raw)

    @classmethod
    def of(cls, context: Context, parsed: Parsed) -> "_Collection":
        return cls(context, context.key(parsed.word("collection")))

    def run[T](self, call: Callable[["JsonDocuments"], Coroutine[Any, Any, T]]) -> T:
        return self._space._thread.run(call(JsonDocuments(self._space._inner)))  # noqa: SLF001

    def indexes(self) -> list["IndexInfo"]:
        return self.run(JsonDocuments.indexes)

    def check_slash(self) -> None:
        """Refuse a prefix that is no known collection, but would be one with a slash, which the HTTP routes add."""
        meant = self._prefix + b"/"
        if not self.indexes() and _Collection(self._context, meant).indexes():
            given, other = map(self._context.key_text, (self._prefix, meant))
            raise CommandRefused(f"{given} has no index, but {other} has; nothing was written", "add the / at its end")

    def note_conflict(self, key: bytes) -> None:
        self._context.defer_note(
            f"{self._context.key_text(key)} has further siblings: documents put --replace overwrites all"
        )

    def note_if_unknown(self) -> None:
        """Any prefix is a collection, so only the lack of indexes hints at a mistake in it."""
        if not self.indexes():
            self._context.note(
                f"{self._context.key_text(self._prefix)} has no index in keyspace {self._space.info().name}: if it "
                "should, compare it with kvstore documents list, also for a / at its end"
            )


def list_collections(context: Context, parsed: Parsed) -> CliResult:
    space = context.db.space(codec=codecs.raw)
    prefixes = space._thread.run(collections_below(space._inner, b""))  # noqa: SLF001
    collections = ((prefix, _Collection(context, prefix).indexes()) for prefix in prefixes)
    rows = ((prefix, "; ".join(index.name for index in indexes).encode()) for prefix, indexes in collections)
    columns = (Column("collection", Shape.KEY), Column("indexes", Shape.VALUE))  # names are escaped like stored data
    return TableResult(columns=columns, rows=rows, empty="no collections", one="collection", many="collections")


def list_indexes(context: Context, parsed: Parsed) -> CliResult:
    collection = _Collection.of(context, parsed)
    rows = [
        (index.name.encode(), ", ".join(index.kinds.values()), index.unique, index.ready)
        for index in collection.indexes()
    ]
    if not rows:
        collection.note_if_unknown()
    columns = (Column("fields", Shape.VALUE), Column("kinds"), Column("unique"), Column("ready"))
    return TableResult(columns=columns, rows=rows, empty="no indexes", one="index", many="indexes")


def find(context: Context, parsed: Parsed) -> CliResult:
    collection = _Collection.of(context, parsed)
    where = _object_in(context.value(parsed.word("where")), "WHERE") if "where" in parsed else {}
    kinds = _object_in(parsed.text("kinds") or "{}", "--kinds")
    order_by = [name.strip() for name in fields.split(",")] if (fields := parsed.text("order_by")) else None

    documents = _matches(collection, where, kinds, order_by)
    first = list(islice(documents, 1))  # an error comes before any output
    if not first:
        collection.note_if_unknown()

    table = TableResult(columns=(KEY, VALUE), rows=(), empty="no documents", one="document", many="documents")
    table.rows = limited_rows(context, parsed, chain(first, documents), table)
    return table


def _object_in(text: bytes | str, what: str) -> dict[str, Any]:
    if not isinstance(decoded := exact_json(text, what), dict):
        raise InvalidRequest(f"{what} must be a JSON object, with a value for each field")
    return decoded


def _matches(
    collection: _Collection, where: dict[str, Any], kinds: dict[str, Any], order_by: list[str] | None
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the documents of a query, a page at a time if an index allows that."""

    def page_after(cursor: str | None) -> "Page[bytes]":
        return collection.run(
            lambda documents: documents.page(where, kinds=kinds, order_by=order_by, after=cursor, limit=PAGE_DOCUMENTS)
        )

    try:
        page = page_after(None)
    except InvalidRequest:
        if order_by or not where:
            raise
        # An index with further fields has no pages in the order of the keys. Any other mistake is raised again.
        page = collection.run(lambda documents: documents.find(where, kinds=kinds))

    while True:
        for key, document in page.items():
            if key in page.conflicts:
                collection.note_conflict(key)
            yield key, document
        if page.cursor is None:
            return
        page = page_after(page.cursor)


def get(context: Context, parsed: Parsed) -> CliResult:
    collection = _Collection.of(context, parsed)
    key = context.key(parsed.word("key"))

    record = collection.run(lambda documents: documents.read(key))
    if record.value is None:
        collection.note_if_unknown()
        raise NotFound(f"there is no document {context.key_text(key)}", key=key)

    facts = {"version": str(record.version)}
    if record.expires is not None:
        facts["expires"] = iso_time(wall_ms(record.expires))
    return ValueResult(key=key, value=record.value, facts=facts)


def put(context: Context, parsed: Parsed) -> CliResult:
    key = context.key(parsed.word("key"))
    document = context.value(parsed.word("document"))
    collection = _Collection.of(context, parsed)
    conditions: dict[str, Any] = {
        "replace": parsed.flag("replace"),
        "if_absent": parsed.flag("if_absent"),
        "if_version": or_omitted(parsed.text("if_version")),
    }
    ttl, keep_ttl = parsed.seconds("ttl"), parsed.flag("keep_ttl") or None

    collection.check_slash()
    collection.note_if_unknown()
    collection.run(lambda documents: documents.put(key, document, ttl=ttl, keep_ttl=keep_ttl, **conditions))
    return DoneResult(message="OK", facts={"key": context.json_key(key)})


def delete(context: Context, parsed: Parsed) -> CliResult:
    collection = _Collection.of(context, parsed)
    key = context.key(parsed.word("key"))

    if not collection.run(lambda documents: documents.delete(key)):
        collection.note_if_unknown()
        raise NotFound(f"there is no document {context.key_text(key)}; nothing was deleted", key=key)
    return DoneResult(message="OK  deleted", facts={"key": context.json_key(key), "deleted": 1}, raw="1")


_COLLECTION: Final = Argument(
    "collection", ArgumentType.KEY, may_be_empty=True, help="the whole prefix of the collection, such as users/"
)
_WRITTEN: Final = replace(_COLLECTION, may_be_empty=False)
"""An unset variable of a script must not choose the collection that a command writes."""
_KEY: Final = Argument("key", help="the key of the document in its collection")
_SIBLINGS: Final = "documents put --replace overwrites them, and siblings COLLECTIONdoc/KEY lists them"

COMMANDS = (
    CliCommand(
        ("documents", "list"),
        "list the collections of documents, with their indexes",
        list_collections,
        section="data",
        examples=(Example("documents list"),),
        about="It lists the collections that have claimed their prefix. One without an index claims nothing, and one\n"
        "of kvstore 1.0 claims its prefix at the first write by 2.0. The other commands work for these, too.\n"
        "A keyspace without a leader has no claims, so there it scans all keys for those of indexes.",
    ),
    CliCommand(
        ("documents", "indexes"),
        "list the indexes of a collection",
        list_indexes,
        section="data",
        arguments=(_COLLECTION,),
        examples=(Example("documents indexes users/"),),
        about="The kind of a field says how its values compare. An index is ready when it covers all documents.",
    ),
    CliCommand(
        ("documents", "find"),
        "list the documents that have some values, or all",
        find,
        section="data",
        arguments=(
            _COLLECTION,
            Argument("where", ArgumentType.VALUE, required=False, help="a JSON object of fields and their values"),
        ),
        options=(
            Option("order_by", metavar="FIELD,…", help="sort by these fields; a - in front of one makes it descend"),
            Option("kinds", metavar="JSON", help='the kinds of fields that no index states, such as {"zip": "plain"}'),
            limit_option("documents"),
        ),
        examples=(
            Example("""documents find users/ '{"email": "ada@example.org"}'"""),
            Example("""documents find photos/ '{"owner": "ann"}' --order-by=-taken --limit 20"""),
        ),
        about="One field of WHERE needs an index. With --order-by, that index must end with those fields. A long\n"
        "result is read in pages, each of which shows a later instant.",
    ),
    CliCommand(
        ("documents", "get"),
        "read a document",
        get,
        section="data",
        arguments=(_COLLECTION, _KEY),
        examples=(Example("documents get users/ 1"), Example("documents get users/ 1 -o json", "with its version")),
        about="Exit code 3: the document does not exist.",
        advice={"ConflictError": _SIBLINGS},
    ),
    CliCommand(
        ("documents", "put"),
        "write a document and its index entries",
        put,
        section="data",
        writes=True,
        creates_database=True,
        arguments=(_WRITTEN, _KEY, Argument("document", ArgumentType.VALUE, metavar="JSON|-|@FILE")),
        options=(
            Option("replace", kind=ArgumentType.FLAG, group="condition", help="also overwrite siblings that differ"),
            Option("if_absent", kind=ArgumentType.FLAG, group="condition", help="only if the document does not exist"),
            Option("if_version", kind=ArgumentType.VERSION, group="condition", help="only if it has this version"),
            Option("ttl", kind=ArgumentType.DURATION, group="expiry", help="delete the document after this time"),
            Option("keep_ttl", kind=ArgumentType.FLAG, group="expiry", help="keep the expiry that it has"),
        ),
        examples=(Example("""documents put users/ 1 '{"email": "ada@example.org"}'"""),),
        about="The document is a JSON object, and replaces all stored fields. Nothing is written if another document\n"
        "has one of its unique values, or if a value does not fit the kind of its index.",
        advice={
            "PreconditionFailed": "kvstore documents get -o json shows the document and its version",
            "ConflictError": _SIBLINGS,
        },
    ),
    CliCommand(
        ("documents", "del"),
        "delete a document and its index entries",
        delete,
        section="data",
        writes=True,
        arguments=(_WRITTEN, _KEY),
        examples=(Example("documents del users/ 1"),),
        about="Exit code 3: the document does not exist.",
    ),
)
