"""Lists what programs may rely on, one promise on a line: the Python API, the commands, settings and messages.

After a release, write its list with `python tests/upgrade/surface.py > tests/upgrade/data/surface.txt`. It includes the
lists of earlier releases, because `test_surface.py` lets no line disappear.
"""

import dataclasses
import inspect
import re
import sys
from importlib import import_module
from typing import get_type_hints

from google.protobuf.descriptor_pb2 import DescriptorProto, MethodDescriptorProto

import kvstore
import kvstore.testing
from kvstore.cli.entry_point import make_registry
from kvstore.cli.registry import Availability
from kvstore.node.config import NodeConfig

CONTRACTS = ("access", "admin", "coordination", "details", "kv", "ring")


def promises():
    return {*python_api(), *commands(), *settings(), *messages()}


def python_api():
    waiting = []
    modules = {name: getattr(kvstore, name) for name in ("errors", "codecs", "edits", "testing")}
    for prefix, module in {"kvstore": kvstore, **modules}.items():
        for name, value in exported(module):
            yield f"name {prefix}.{name}"
            if inspect.isclass(value):
                waiting.append(value)
            elif inspect.isfunction(value):
                yield from arguments(f"{prefix}.{name}", value)
    for kind in (kvstore.Client, kvstore.AsyncClient, kvstore.testing.SimCluster, kvstore.testing.LocalCluster):
        yield from arguments(kind.__name__, kind.__init__)
    seen = set()
    while waiting:
        kind = waiting.pop()
        if kind not in seen:
            seen.add(kind)
            yield from members(kind)
            waiting.extend(returned_classes(kind))


def exported(module):
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
    return [(name, getattr(module, name)) for name in getattr(module, "__all__", own) if not name.startswith("_")]


def members(kind):
    if issubclass(kind, Exception):
        yield from (f"error {kind.__name__} is {base.__name__}" for base in kind.__mro__[1:-3])
        return
    for name in dir(kind):
        if not name.startswith("_") and is_ours(kind, name) and hasattr(kind, name):
            yield f"name {kind.__name__}.{name}"
            if inspect.isfunction(member := getattr(kind, name)):
                yield from arguments(f"{kind.__name__}.{name}", member)


def is_ours(kind, name):
    return any(name in vars(base) and base.__module__.startswith("kvstore") for base in kind.__mro__)


def returned_classes(kind):
    """Yield the classes of the client that public methods return. Annotations may be text, so they are read as such."""
    for name, member in inspect.getmembers(kind):
        function = member.fget if isinstance(member, property) else member
        if inspect.isfunction(function) and not name.startswith("_"):
            for word in re.findall(r"\w+", str(function.__annotations__.get("return", ""))):
                found = getattr(sys.modules[function.__module__], word, None)
                if inspect.isclass(found) and found.__module__.startswith("kvstore.client") and word != "Attempt":
                    yield found


def arguments(name, function):
    required = []
    for position, parameter in enumerate(inspect.signature(function).parameters.values()):
        if parameter.name == "self" or parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        place = "" if parameter.kind == parameter.KEYWORD_ONLY else f"@{position}"
        yield f"argument {name} {parameter.name}{place}"
        if parameter.default is parameter.empty:
            required.append(parameter.name)
    yield " ".join(["requires", name, *required])


def commands():
    registry = make_registry()
    yield from (f"option {flag}" for option in registry.options for flag in option.flags)
    for command in registry.at(Availability.BOTH):
        yield f"command {command.name}"
        yield from (f"command {command.name} {flag}" for option in command.options for flag in option.flags)


def settings():
    for table, kind in get_type_hints(NodeConfig).items():
        if dataclasses.is_dataclass(kind):
            yield from (f"setting {table}.{field.name}" for field in dataclasses.fields(kind))


def messages():
    for contract in CONTRACTS:
        file = import_module(f"kvstore.v1.{contract}_pb2").DESCRIPTOR
        yield from types_in(file.message_types_by_name.values(), file.enum_types_by_name.values())
        for service in file.services_by_name.values():
            for method in service.methods:
                method.CopyToProto(call := MethodDescriptorProto())
                streams = f"{call.client_streaming} {call.server_streaming}"
                yield f"call {method.full_name} {call.input_type} {call.output_type} {streams}"


def types_in(message_types, enum_types):
    for kind in enum_types:
        yield from (f"enum {kind.name}.{value.name} {value.number}" for value in kind.values)
    for kind in message_types:
        kind.CopyToProto(message := DescriptorProto())
        for field in message.field:
            yield f"field {kind.name}.{field.name} {field.number} {field.label} {field.type_name or field.type}"
        yield from types_in(kind.nested_types, kind.enum_types)


if __name__ == "__main__":
    print(*sorted(promises()), sep="\n")
