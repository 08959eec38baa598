"""The page "Python API", from the signatures and docstrings of the public names and of what they return."""

import ast
import enum
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Iterator
from importlib import import_module
from typing import Any, get_args

import kvstore
import kvstore.client
import kvstore.client.sync
import kvstore.testing
from kvstore.client.backup.prune import PruneResult
from kvstore.client.backup.results import BackupInfo, BackupProgress, RestoreResult
from kvstore.client.backup.schedule import BackupSchedule
from kvstore.embedded.database import Database
from tools.reference.markdown import fenced, inline, prose
from tools.reference.source import Field, alias_in, definition_in, definition_of, fields_of

INTRODUCTION = """\
This page lists the functions and classes of the client; the [Python guide](../guides/python.md) shows them at work.
Most reads and writes are methods of [`Space`](#space), which `Client` and `Session` inherit. Each class whose name
begins with `Async` has the methods of its synchronous twin, as coroutines. [Errors](errors.md) have their own page.

Import names from `kvstore` and `kvstore.testing`, faults from `kvstore.faults`, and gRPC stubs from `kvstore.v1`.
Other modules are internal."""
Function = ast.FunctionDef | ast.AsyncFunctionDef
ALIASES = {
    "client.aio.edits": "Data Timeout",
    "client.arguments.expiry_changes": "ExpiryCondition",
    "client.backup.results": "Location ProgressCallback",
    "client.basics.deadlines": "Duration",
    "client.arguments.keys": "Key Token",
    "client.arguments.options": "AcksLevel ConflictHandling ConflictResolution ConsistencyLevel ReplicaCount "
    "ReplicationMode ReplicationTopology RightName TransactionLevel TransactionStrategy Undecodable",
    "client.rpc.read_requests": "OperationReference",
    "client.arguments.times": "AsOf Ttl",
    "crdt.updates": "Element Scalar",
    "crdt.merge_functions.functions": "Merge",
    "data_model.vectors": "Dtype",
    "testing.cluster": "Node Side",
    "tls.certificates": "FilePath",
}
"""The type aliases of signatures, by their modules."""
REPORTS = {
    "client.routes.discovery": "RunningCluster",
    "client.transactions.read_write_set": "Remaining",
    "access.reports": "AccessReport Identity TokenInfo UserInfo",
    "access.state": "UserLimits",
    "data_model.commands": "StoredValue",
    "access.rights": "Grant",
    "partitioning.guarantees": "Guarantee",
    "partitioning.nodes": "NodeInfo",
    "partitioning.ring": "KeyLocation",
    "server.offline_leaders.sync_status": "SyncStatus",
}
"""Results of which only the fields are for applications."""
INTERNAL_TYPES = re.compile(r"\b(ActorNames|Context|Cursor|JoinOptions|Precedence)\b")
INTERNAL_METHODS = ("Version.check", "Version.check_group")
INTEGERS = re.compile(r"\b(ClientId|ReplicaSetId|Incarnation|Millis|PartitionId|Timestamp|TimelineId)\b")


def blocks() -> Iterator[str]:
    public = {name: getattr(kvstore, name) for name in [*kvstore.__all__, "open", "open_async"]}
    classes = [each for name, each in public.items() if inspect.isclass(each) and not name.startswith("Async")]
    classes = [each for each in classes if not issubclass(each, Exception)]  # errors have their own page
    classes += [BackupInfo, BackupProgress, BackupSchedule, PruneResult, RestoreResult]
    yield "# Python API"
    yield INTRODUCTION
    yield "## Functions"
    for name, function in sorted(public.items()):
        if inspect.isfunction(function):
            yield from _function(f"kvstore.{name}", definition_of(function))
    yield from _classes(_with_results([kvstore.Client, kvstore.Space, Database, *classes]))
    yield from _arrow_source()
    for name, module in _by_name(REPORTS):
        yield f"## `{name}`"
        yield from _description(getattr(import_module(module), name))
    yield "## Type aliases"
    yield "\n".join(_field(alias_in(module, name), " = ") for name, module in _by_name(ALIASES))
    yield "## `kvstore.codecs`"
    yield prose(inspect.getdoc(kvstore.codecs))
    yield "## `kvstore.edits`"
    for edit in (*get_args(kvstore.edits.Edit), kvstore.edits.EditResult):
        yield f"### `edits.{edit.__name__}`"
        yield from _description(edit)
    yield from _classes([getattr(kvstore.testing, name) for name in kvstore.testing.__all__])


def _by_name(names: dict[str, str]) -> list[tuple[str, str]]:
    return sorted((name, f"kvstore.{module}") for module, some in names.items() for name in some.split())


def _field(field: Field, sign: str) -> str:
    return f"- `{field.name}{sign}{_plain(field.annotation)}` {inline(field.description)}".rstrip()


def _plain(annotation: str) -> str:
    """Replace the types by which the source tells its numbers and names apart."""
    return re.sub(r"\bNodeId\b", "str", INTEGERS.sub("int", annotation))


def _with_results(roots: list[type]) -> list[type]:
    """Return these classes, and all classes of the client that their methods and fields lead to."""
    packages = [import_module(f"kvstore.client.{name}") for name in ("values", "arguments", "sync")]
    known = {kind.__name__: kind for package in packages for kind in _defined_in(package)}
    found = list(dict.fromkeys(roots))
    for kind in found:
        annotations = [ast.unparse(method.returns) for method in _methods(kind, found)]
        annotations += [field.annotation for field in fields_of(kind)]
        for name in re.findall(r"\w+", " ".join(annotations)):
            if name in known and known[name] not in found:
                found.append(known[name])
    return found[:2] + sorted(found[2:], key=lambda kind: kind.__name__)


def _defined_in(package: Any) -> Iterator[type]:
    for info in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
        if not info.ispkg:
            classes = inspect.getmembers(import_module(info.name), inspect.isclass)
            yield from (kind for name, kind in classes if kind.__module__ == info.name and not name.startswith("_"))


def _classes(listed: list[type]) -> Iterator[str]:
    for kind in listed:
        yield f"## `{kind.__name__}`"
        yield from _description(kind)
        if base := next((base.__name__ for base in kind.__mro__[1:] if base in listed), None):
            yield f"It also has the methods of [`{base}`](#{base.lower()})."
        if kind in (kvstore.Client, kvstore.testing.SimCluster, kvstore.testing.LocalCluster):
            constructor = next(each for each in definition_of(kind).body if getattr(each, "name", "") == "__init__")
            yield _signature(kind.__name__, constructor)
        for method in _methods(kind, listed):
            yield from _function(f"{kind.__name__}.{method.name}", method)


def _arrow_source() -> Iterator[str]:
    """Describe `ArrowSource` from its source alone, because importing it needs the optional pyarrow."""
    definition = definition_in("kvstore.client.arrow.source", "ArrowSource")
    yield "## `ArrowSource`"
    yield prose(ast.get_docstring(definition))
    for method in definition.body:
        if isinstance(method, Function) and not method.name.startswith("_"):
            yield from _function(f"ArrowSource.{method.name}", method)


def _description(kind: type) -> Iterator[str]:
    yield prose(ast.get_docstring(definition_of(kind)) or "")
    if issubclass(kind, enum.Enum):
        meanings = {name: inline(about) for name, _, about in fields_of(kind)}
        yield "\n".join(f"- `{each.name} = {each.value!r}` {meanings.get(each.name, '')}".rstrip() for each in kind)
    else:
        yield "\n".join(_field(each, ": ") for each in fields_of(kind) if not INTERNAL_TYPES.search(each.annotation))


def _methods(kind: type, listed: list[type]) -> list[Function]:
    """Return the public methods of a class, with the inherited ones that no listed base class has."""
    bases = [base for base in kind.__mro__[1:] if base in listed]
    methods: dict[str, Function] = {}
    for owner in reversed(kind.__mro__):
        if owner.__module__.startswith("kvstore."):
            methods |= {each.name: each for each in definition_of(owner).body if isinstance(each, Function)}
    return [
        method
        for name, method in sorted(methods.items())
        if not name.startswith("_")
        and "classmethod" not in map(ast.unparse, method.decorator_list)  # these decode the messages of nodes
        and not any(hasattr(base, name) for base in bases)
        and not INTERNAL_TYPES.search(f"{ast.unparse(method.args)} {ast.unparse(method.returns)}")
        and f"{kind.__name__}.{name}" not in INTERNAL_METHODS
    ]


def _function(path: str, function: Function) -> Iterator[str]:
    yield f"### `{path}`"
    yield _signature(path.rpartition(".")[2], function)
    yield prose(ast.get_docstring(function) or "")


def _signature(name: str, function: Function) -> str:
    result = _plain(ast.unparse(function.returns).strip("'"))
    if any("property" in ast.unparse(decorator) for decorator in function.decorator_list):
        return fenced(f"{name}: {result}", "py")
    arguments = re.sub(r"^self(, )?|, \*\*unknown: Never", "", ast.unparse(function.args)).replace("=", " = ")
    text = f"{'async ' if isinstance(function, ast.AsyncFunctionDef) else ''}{name}({arguments}) -> {result}"
    unbreakable = re.sub(r"(?<!,) ", "\0", text.removesuffix(" -> None"))
    lines = textwrap.fill(unbreakable, 80, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
    return fenced(lines.replace("\0", " "), "py")
