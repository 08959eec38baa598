"""Recognises a JSON object that wraps a list of documents, and an answer that is only one page of several.

etcd        {"header": {…}, "kvs": [{…}], "more": true, "count": 5}
DynamoDB    {"Items": [{…}], "Count": 1, "LastEvaluatedKey": {…}}
CouchDB     {"total_rows": 5, "offset": 0, "rows": [{…}]}

Other wrappers look like an object with a key in each field, so the user must choose.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from kvstore.cli.file_formats.json_scanner import TOKEN
from kvstore.cli.file_formats.pairs import Undecided

_COLON = re.compile(rb"\s*:")
_LIST_OF_OBJECTS = re.compile(rb"\[\s*\{")
_NAME_OF_LIST = re.compile(r"[\w.-]+")
"""Keys such as cart:1 are no names of a wrapper's fields."""
_USUAL_LISTS = {"data", "items", "records", "results", "rows"}
"""Other lists beside one of these hold related objects, as `included` does in JSON:API."""
_DEPTH_MAX = 3
_FIRST_LIST = re.compile(rb'\s*\{\s*(?:"header"\s*:\s*\{[^{}]*\}\s*,\s*)?"(kvs|Items)"\s*:\s*\[')
_DYNAMODB_NAMES = {"Items", "Count", "ScannedCount", "LastEvaluatedKey", "NextToken", "ConsumedCapacity"}
_COUCHDB_NAMES = {"total_rows", "offset", "rows", "update_seq"}
_NEXT_PAGE = re.compile(
    r"(has_?)?more|LastEvaluatedKey|(@odata\.|has_?)?next_?(page)?_?(token|cursor|link|url)?", re.IGNORECASE
)
_PAGING_OBJECT = re.compile(r"_?links|(response_)?meta(data)?|paging|pagination|page_?info", re.IGNORECASE)
_FIELD = re.compile(rb'"(\w+)"\s*:\s*(""|\{\}|\w+|.)')
_NO_NEXT_PAGE = (b"false", b"null", b'""', b"{}", b"0")


@dataclass(slots=True)
class Outline:
    """The first object of a file, as far as the file's head shows it."""

    length: int
    names: set[str] = field(default_factory=set)
    lists: dict[str, int] = field(default_factory=dict)
    """The length in bytes of each list of objects, by a path such as hits.hits."""


def outline_of(head: bytes) -> Outline:
    outline = Outline(len(head))
    opened: list[tuple[str, int]] = []  # the name and the position of each open bracket
    name = ""

    def close(end: int) -> None:
        start = opened[-1][1]
        if len(opened) <= _DEPTH_MAX + 1 and _LIST_OF_OBJECTS.match(head, start):
            path = [each for each, _ in opened[1:]]
            if all(path):  # otherwise it is inside another list
                outline.lists[".".join(path)] = end - start
        opened.pop()

    for token in TOKEN.finditer(head):
        if token[0][:1] == b'"':
            if _COLON.match(head, token.end()):
                name = token[0][1:-1].decode("utf-8", "replace")
                if len(opened) == 1:
                    outline.names.add(name)
            continue

        if token[2]:  # an opening bracket
            opened.append((name, token.start()))
        else:
            close(token.end())
        name = ""
        if not opened:
            outline.length = token.end()
            break

    # The head may end inside brackets, whose lists then reach to its end.
    while opened:
        close(len(head))
    return outline


def known_list(head: bytes, outline: Outline) -> str | None:
    """Return the field with the documents, if the object is the answer of a known store."""
    if first := _FIRST_LIST.match(head):
        return first[1].decode()
    if outline.names <= {"header", "kvs", "more", "count"} and "header" in outline.names and b'"raft_term"' in head:
        return "kvs"
    if {"Items", "Count"} <= outline.names <= _DYNAMODB_NAMES:
        return "Items"
    return "rows" if {"total_rows", "rows"} <= outline.names <= _COUCHDB_NAMES else None


def refuse_unknown_wrapper(outline: Outline) -> None:
    """Raise Undecided if an object consists mainly of one list of objects."""
    lists = outline.lists
    if usual := lists.keys() & _USUAL_LISTS:
        lists = {max(sorted(usual), key=lists.__getitem__): sum(lists.values())}
    for path, length in lists.items():
        others = outline.length - length
        if _NAME_OF_LIST.fullmatch(path) and length > others * (1 if len(lists) == 1 else 4):
            choices = {"to import its elements": {"records": path}, "to take each field as a key": {"records": "."}}
            raise Undecided(f"the file is one object that consists mainly of the list {path}", choices)


def paging_fields(name: str, text: bytes) -> dict[str, bytes]:
    """Return the beginning of each field at any depth of a value, if its name says that it describes the page."""
    return {inner.decode(): start for inner, start in _FIELD.findall(text)} if _PAGING_OBJECT.fullmatch(name) else {}


def missing_pages(fields: Mapping[str, bytes], count: int) -> str:
    """Return why a file of `count` documents is incomplete, from the other fields of its last answer; else nothing."""
    total = fields.get("total_rows", b"")
    if total.isdigit() and float(total) > count:
        return f"it has {count:,} of {total.decode()} rows"
    names = (name for name, text in fields.items() if _NEXT_PAGE.fullmatch(name) and text not in _NO_NEXT_PAGE)
    return next((f"the field {name} announces a further page" for name in names), "")
