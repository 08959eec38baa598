"""The names in the reference pages of the last release still exist, and its messages on the wire are unchanged.

Both sides are read in the same way, so there is no list to maintain. `test_generated.py` keeps today's pages fresh.
"""

import ast
import re
from importlib.resources import files

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

from chaos.mixed_versions.revisions import ROOT
from tests.support.cluster.examples import examples_of
from tests.support.last_release import BREAKS, REMOVED, released

REFERENCE = "docs/reference"
BETWEEN_NODES = ("peer.proto", "sync.proto")
"""No program of a user depends on these. `test_encoded_names.py` checks them."""
SIGNATURE = re.compile(r"^```py\n(?:async )?(?P<name>\w+)(?P<rest>\(.*?)^```", re.MULTILINE | re.DOTALL)

# ── reference pages ──────────────────────────────────────────────────────────────────────────────────────────────────


def documented_names(folder):
    readers = {"python": python, "commands": commands, "settings": settings, "metrics": metrics, "errors": errors}
    return {name for page, read in readers.items() for name in read((folder / f"{page}.md").read_text("utf-8"))}


def sections(page):
    """Yield each heading with its text. A heading that is not in code quotes names nothing, and becomes empty."""
    for section in re.split(r"^##+ ", page, flags=re.MULTILINE)[1:]:
        heading, _, text = section.partition("\n")
        yield heading.strip("`") if heading.startswith("`") else "", text


def python(page):
    for heading, text in sections(page):
        yield heading
        yield from (f"{heading}.{field}".lstrip(".") for field in re.findall(r"^- `(\w+)[: ]", text, re.MULTILINE))

        signature = SIGNATURE.search(text)
        if signature and signature["name"] == heading.rpartition(".")[2]:
            rest = signature["rest"].strip().replace("(/, ", "(")  # the page leaves out the `self` before it
            function = ast.parse(f"def function{rest}: ...")
            yield from (f"{heading}({node.arg})" for node in ast.walk(function) if isinstance(node, ast.arg))


def commands(page):
    for heading, text in sections(page):
        yield heading
        for syntax, rest in re.findall(r"^\| `(-[^`]*)`(.*)", text, re.MULTILINE):
            yield from (f"{heading or 'kvstore'} {flag}" for flag in re.findall(r"(?<!\S)--?\w[\w-]*", syntax))
            yield from re.findall(r"`(KVSTORE_\w+)`", rest)


def settings(page):
    for heading, text in sections(page):
        yield heading
        yield from re.findall(r"Variable: `(\w+)`", text)


def metrics(page):
    for metric, labels in re.findall(r"^\| `(\w+)` \| \w+ \| ([^|]*)\|", page, re.MULTILINE):
        yield metric
        yield from (f"{metric}{{{label}}}" for label in re.findall(r"\w+", labels))


def errors(page):
    return re.findall(r"^## (\w+)$", page, re.MULTILINE)


def test_the_released_names_still_exist(tmp_path):
    before = documented_names(released(REFERENCE)) | declarations(released("proto"), tmp_path).keys()
    lost = before - documented_names(ROOT / REFERENCE) - declarations(ROOT / "proto", tmp_path).keys()
    listed = {name for each in BREAKS for name in each.names}

    assert sorted(lost - listed) == [], f"restore these, or state their gain for users in {REMOVED}"
    assert sorted(listed - lost) == [], f"these have not been removed since the release: delete them from {REMOVED}"


def test_each_kind_of_name_is_read():
    """A new layout of the pages must not leave the comparison with nothing to compare."""
    assert documented_names(ROOT / REFERENCE) >= {
        *("kvstore.connect", "kvstore.connect(tls_ca)", "Client(timeout)", "Space.put(ttl)", "Record.version"),
        *("kvstore put", "kvstore put --ttl", "kvstore -k", "kvstore --keyspace", "KVSTORE_URL"),
        *("node.id", "KVSTORE_NODE_ID", "kvstore_errors_total", "kvstore_errors_total{code}", "OutcomeUnknown"),
    }


def test_each_break_has_a_gain_and_names_what_was_released():
    for each in BREAKS:
        assert each.gain and (each.names or each.examples), each
        for broken in each.examples:
            lines = [example.line for example in examples_of(released(broken.page).read_text("utf-8"))]
            assert broken.error and broken.line in lines, broken


# ── the wire ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def declarations(folder, scratch):
    """Return the fields, enum values and calls of the contracts below a folder, each with what a client relies on."""
    output = scratch / "descriptors"
    contracts = [str(file.relative_to(folder)) for file in folder.rglob("*.proto") if file.name not in BETWEEN_NODES]
    includes = [f"-I{folder}", f"-I{files('grpc_tools') / '_proto'}"]
    assert protoc.main(["protoc", *includes, f"--descriptor_set_out={output}", *contracts]) == 0

    found = {}
    for file in FileDescriptorSet.FromString(output.read_bytes()).file:
        found.update(types_in(file.package, file.message_type, file.enum_type))
        found.update(call_of(f"{file.package}.{each.name}", call) for each in file.service for call in each.method)
    return found


def types_in(scope, messages, enums):
    for enum in enums:
        yield from ((f"{scope}.{enum.name}.{value.name}", value.number) for value in enum.value)

    for message in messages:
        for field in message.field:
            repeated = "repeated " if field.label == field.LABEL_REPEATED else ""
            kind = field.type_name or FieldDescriptorProto.Type.Name(field.type)
            yield f"{scope}.{message.name}.{field.name}", f"{repeated}{kind} = {field.number}"
        yield from types_in(f"{scope}.{message.name}", message.nested_type, message.enum_type)


def call_of(service, call):
    request = "stream " * call.client_streaming + call.input_type
    reply = "stream " * call.server_streaming + call.output_type
    return f"{service}.{call.name}", f"({request}) returns ({reply})"


def changes(before, now):
    return {name: (before[name], now[name]) for name in before.keys() & now.keys() if before[name] != now[name]}


def test_the_wire_is_unchanged(tmp_path):
    """A name may go, as an intended break. But one that stays must keep its meaning for clients of the release."""
    assert changes(declarations(released("proto"), tmp_path), declarations(ROOT / "proto", tmp_path)) == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("bytes key = 1", "bytes key = 2"),
        ("bytes key", "string key"),
        ("bytes key", "repeated bytes key"),
        ("ALL = 1", "ALL = 2"),
        ("returns (Get)", "returns (stream Get)"),
    ],
)
def test_a_change_of_the_wire_is_noticed(tmp_path, before, after):
    contract = """syntax = "proto3";
        message Get { bytes key = 1; enum Level { ONE = 0; ALL = 1; } }
        service Kv { rpc Read(Get) returns (Get); }"""

    def declared(text):
        (tmp_path / "kv.proto").write_text(text, "utf-8")
        return declarations(tmp_path, tmp_path)

    assert len(changes(declared(contract), declared(contract.replace(before, after)))) == 1
