"""Writes the classes of kvstore/client/sync from the asynchronous ones; `regenerate.py` runs it.

`AsyncSpace` in api/space.py becomes `Space` in sync/space.py, with the same methods, signatures and docstrings. An
object of a synchronous class holds the asynchronous one (`_inner`) and the thread with its event loop (`_thread`).

- Most methods call the same method of `_inner`: a coroutine runs on that thread, an object that is returned is wrapped.
- The coroutines in `DIRECT` begin on the caller's thread instead, and an embedded `get` often needs none.
- Methods that take a function of the application, iterators and context managers run on the caller's thread: their
  body is copied, and only what it awaits runs on the other one.
- Private methods and those in `INTERNAL` are left out.

Begin at `generate`. The tables below list the classes and methods that need special treatment.
"""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from copy import deepcopy, replace
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
PACKAGE = Path("kvstore", "client", "sync")
MARK = '"""Generated from '
FIRST_LINE = MARK + '{} by tools/regenerate.py: do not edit."""\n'

INTERNAL = {
    "begin", "begin_early", "begin_scan", "begin_transaction", "convert_row", "pop_event", "is_cut_off",
    "wait_for_event", "with_short_polls", "delete_newer", "may_commit", "acquire_with_value", "abandon_latest",
    "cluster_ms", "on_gap", "on_split",
}  # fmt: skip
"""Methods that only the client itself calls."""
COPIED = {"watch", "mirror", "renew", "take"}
"""Methods whose body is copied because their class of result depends on the arguments, or they need their thread, for
example to notice Ctrl-C.
"""
BEGUN_EARLY = {"AsyncWatch", "AsyncMirror"}
"""Classes whose objects begin when they are created, which only a blocking call can wait for."""
BY_HAND = {"AsyncClient": {"close", "__aenter__", "__aexit__"}}
"""Methods of sync/client.py: closing ends the thread, too."""
FUNCTIONS = {("AsyncLock", "acquire"): "acquire_lock", ("AsyncMirror", "close"): "close_mirror"}
"""Methods that call a function of sync/loop_thread.py instead."""
DIRECT = {
    "data_space": {
        "get", "read", "exists", "put", "write", "delete", "erase", "resolve", "_write_update",
        "_view.read_for_update", "scan.first_chunk",
    },
    "edits": {
        "edit", "read_stored", "increment", "append", "swap", "pop", "expire", "persist",
        "value", "get", "update", "remove", "contains", "add",
    },
    "crdt_values": {"add", "add_in_full", "increment", "value", "remove", "assign", "enable", "disable"},
    "joined_call": {"_take_turn", "_end_turn"},
    "transaction": {
        "get", "get_for_update", "read", "put", "delete", "add", "value", "commit", "rollback",
        "_observe", "_put_unless_outdated", "_confirm_reads",
    },
}  # fmt: skip
"""By module, the methods that follow the rules of kvstore/client/rpc/direct_calls.py."""
EXCLUSIVE = {"Session", "Transaction"}
"""Classes whose direct calls change the object, which therefore gets a runner of its own."""
IS_EMBEDDED = "self._inner._runtime.dialler.direct_node is not None"
EMBEDDED_READ = """
    try:
        return self._inner._view.read_directly(key, default)
    except KvError:
        pass"""
"""What `get` tries first in an embedded database, if it is called without options."""
BASES = {
    "AsyncSpace": ["SpaceHandle[V]"],
    "AsyncTransactionSpace": ["TransactionItems[V]"],
    "AsyncGroupWatch": ["Watch[V]"],
    "AsyncMirror": ["Handle", "Mapping[bytes, V]"],
}
"""Base classes that do not follow from those of the asynchronous class."""
BLOCKS = {"__aenter__": "__enter__", "__aexit__": "__exit__", "__aiter__": "__iter__", "__anext__": "__next__"}
PROTOCOLS = BLOCKS | {name: name for name in ("__getitem__", "__contains__", "__len__", "__iter__")}
IMPORTS = """
from collections.abc import Iterator
from contextlib import suppress
from kvstore.client.sync.loop_thread import Handle, acquire_lock, close_mirror
from kvstore.client.sync.exclusive_runner import exclusive, inner_of, runner_of
from kvstore.client.sync.space_handle import SpaceHandle
from kvstore.client.sync.transaction_items import TransactionItems
from kvstore.client.sync.watch import Watch
from kvstore.core.errors import ClientClosed, KvError
"""
"""What generated code may need besides the imports of its source; ruff removes the rest."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def is_public(name: str) -> bool:
    return name in PROTOCOLS or not (name.startswith("_") or name in INTERNAL)


def classes_of(module: ast.Module) -> list[ast.ClassDef]:
    """The classes to translate; none if the module has no public method."""
    classes = [node for node in module.body if isinstance(node, ast.ClassDef) and node.name.startswith("Async")]
    return classes if any(is_public(each.name) for node in classes for each in functions_of(node)) else []


def functions_of(node: ast.ClassDef) -> list[Function]:
    return [each for each in node.body if isinstance(each, Function)]


FOLDERS = ("client/aio", "client/api", "layers/*")
PATHS = {path.stem: path for each in FOLDERS for path in sorted(ROOT.glob(f"kvstore/{each}/*.py"))}
SOURCES = {name: ast.parse(path.read_text("utf-8")) for name, path in PATHS.items()}
NAMES = {node.name: node.name.removeprefix("Async") for module in SOURCES.values() for node in classes_of(module)}
NAMES["AsyncClient"] = "BaseClient"  # `Client` is written by hand, on top of it


def sync_text(docstring: str) -> str:
    """
    >>> sync_text("value = await db.get('a'); async with db.batch() as b: ...  # see `AsyncBatch`")
    "value = db.get('a'); with db.batch() as b: ...  # see `Batch`"
    """
    return re.sub(r"\b(?:await |async |Async(?=[A-Z]))", "", docstring)


def sync_type(annotation: ast.expr | None) -> Any:
    return None if annotation is None else TypeTranslator().visit(deepcopy(annotation))


def sync_imports(node: ast.ImportFrom) -> Iterator[str]:
    """An import of the source, and that of the synchronous classes for the asynchronous ones in it."""
    keyword = "lazy from" if node.is_lazy else "from"
    for each in node.names:
        if each.name not in NAMES.values():
            yield f"{keyword} {node.module} import {ast.unparse(each)}"
        if each.name in NAMES:
            yield f"{keyword} kvstore.client.sync.{str(node.module).rpartition('.')[2]} import {NAMES[each.name]}"


def expression(code: str) -> ast.expr:
    return ast.parse(code, mode="eval").body


def first_name(code: str) -> str:
    return re.split(r"\W", code)[0]


def return_type(function: Function) -> str:
    return ast.unparse(function.returns).strip("'") if function.returns else ""


def decorators(function: Function) -> list[str]:
    return [ast.unparse(each) for each in function.decorator_list]


class TypeTranslator(ast.NodeTransformer):
    def visit_Name(self, node: ast.Name) -> ast.AST:
        return ast.Name("Iterator" if node.id == "AsyncIterator" else NAMES.get(node.id, node.id))

    def visit_Subscript(self, node: ast.Subscript) -> ast.AST:
        self.generic_visit(node)
        return node.slice if ast.unparse(node.value) == "Awaitable" else node

    def visit_Constant(self, node: ast.Constant) -> ast.AST:
        return ast.Constant(ast.unparse(self.visit(expression(node.value)))) if isinstance(node.value, str) else node


class BodyTranslator(ast.NodeTransformer):
    """For the body of a method that runs on the caller's thread."""

    def __init__(self, owner: "ClassTranslator", method: Function) -> None:
        self._owner = owner
        self._parameters = {each.arg for each in ast.walk(method) if isinstance(each, ast.arg)}
        self._wrapped = set(NAMES)
        """The classes and parameters that become synchronous, and with them all calls on them."""
        for each in ast.walk(method):
            if isinstance(each, ast.arg) and each.annotation and first_name(ast.unparse(each.annotation)) in NAMES:
                self._wrapped.add(each.arg)

    def visit_Await(self, node: ast.Await) -> ast.AST:
        assert isinstance(node.value, ast.Call), f"only calls can be awaited here: {ast.unparse(node)}"
        called = ast.unparse(node.value.func)
        call: ast.expr = self.visit(node.value)
        # The result of an own method is synchronous, so a call on it counts, too.
        is_own = called.removeprefix("self.").partition("(")[0] in self._owner.methods
        if is_own or called in self._parameters or first_name(called) in self._wrapped:
            return call
        return expression(self._owner.run(called.removeprefix("self."), ast.unparse(call)))

    def visit_Call(self, node: ast.Call) -> ast.AST:
        target, _, name = ast.unparse(node.func).rpartition(".")
        self.generic_visit(node)
        if target == "self" and name in self._owner.methods and not self._owner.has(name):
            return expression(self._owner.call(self._owner.methods[name], ast.unparse(node).partition("(")[2][:-1]))
        if target != "self" and name == "close":
            return expression(f"self._thread.post({target}.close)")
        if name not in NAMES:
            return node

        inner = ast.unparse(node)
        if name in BEGUN_EARLY:
            inner = f"self._thread.run({inner}.begin_early())"
        return expression(f"{NAMES[name]}({inner}, self._thread)")

    def visit_Attribute(self, node: ast.Attribute) -> ast.AST:
        is_own = ast.unparse(node.value) == "self" and self._owner.has(node.attr)
        return node if is_own else self.generic_visit(node)

    def visit_Name(self, node: ast.Name) -> ast.AST:
        if node.id == "StopAsyncIteration":
            return ast.Name("StopIteration")
        return expression("self._inner") if node.id == "self" else node

    def visit_Return(self, node: ast.Return) -> ast.AST:
        return node if ast.unparse(node) == "return self" else self.generic_visit(node)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.AST:
        value = None if node.value is None else self.visit(node.value)
        return ast.AnnAssign(node.target, sync_type(node.annotation), value, node.simple)

    def visit_AsyncWith(self, node: ast.AsyncWith) -> ast.AST:
        return self.generic_visit(ast.With(node.items, node.body))

    def visit_FunctionDef(self, node: Function) -> ast.AST:
        returns = sync_type(node.returns)
        node.returns = None
        self.generic_visit(node)
        return ast.FunctionDef(
            node.name, node.args, node.body, node.decorator_list, returns, type_params=node.type_params
        )

    visit_AsyncFunctionDef = visit_FunctionDef

    def visit_arg(self, node: ast.arg) -> ast.AST:
        return ast.arg(node.arg, sync_type(node.annotation))


class ClassTranslator:
    def __init__(self, node: ast.ClassDef, module: str = "") -> None:
        self._node = node
        self._direct = DIRECT.get(module, ())
        self.methods = {each.name: each for each in functions_of(node)}

    def has(self, name: str) -> bool:
        """Whether the synchronous class has the method too. Private ones that are iterators are copied."""
        if name not in self.methods or name in BY_HAND.get(self._node.name, ()):
            return False
        return is_public(name) or "AsyncIterator" in return_type(self.methods[name])

    def run(self, name: str, coroutine: str) -> str:
        """Return an expression that runs the coroutine of the method with this name."""
        return f"self._thread.{'run_direct' if name in self._direct else 'run'}({coroutine})"

    def call(self, method: Function, arguments: str) -> str:
        """An expression that calls the method of the inner object."""
        call = f"self._inner.{method.name}" + ("" if "property" in decorators(method) else f"({arguments})")
        if "tx=inner_of(tx)" in arguments:
            call = f"runner_of(tx, self._thread).run({call})"
        elif isinstance(method, ast.AsyncFunctionDef):
            call = self.run(method.name, call)
        elif method.name == "close":
            call = "self._thread.post(self._inner.close)"
        wrapper = NAMES.get(first_name(return_type(method)))
        if method.name in ("_join", "_joined_call"):  # the same transaction, so the same runner
            return f"{wrapper}(self._inner.{method.name}(inner_of({arguments})), runner_of({arguments}, self._thread))"
        if wrapper in EXCLUSIVE:
            return f"exclusive({wrapper}, {call}, self._thread)"
        if wrapper and return_type(method).endswith("| None"):
            return f"None if (inner := {call}) is None else {wrapper}(inner, self._thread)"
        return f"{wrapper}({call}, self._thread)" if wrapper else call

    def source(self) -> str:
        name = self._node.name
        bases = [ast.unparse(each) for each in self._node.bases]
        parameter = "[V]" if self._node.type_params or any(each.endswith("V]") for each in bases) else ""
        bases = [ast.unparse(sync_type(expression(each))) for each in bases if each.partition("[")[0] in NAMES]
        bases = bases + BASES.get(name, []) or ["Handle"]

        docstring = sync_text(ast.get_docstring(self._node, clean=False) or "")
        if name in BY_HAND:
            docstring = f"The methods that `{name.removeprefix('Async')}` inherits."

        body = [ast.Expr(ast.Constant(docstring)), *ast.parse(f"_inner: {name}{parameter}").body]
        for method in functions_of(self._node):
            if method.name == "__init__":
                body += properties(method)
            elif self.has(method.name):
                body.append(self._translated(method))

        node = replace(self._node, name=NAMES[name], bases=[expression(each) for each in bases], body=body)
        return ast.unparse(ast.fix_missing_locations(node))

    def _translated(self, method: Function) -> ast.stmt:
        body = method.body
        docstring = ast.get_docstring(method, clean=False)
        if "overload" not in decorators(method):
            body = self._copied(method) if self._is_copied(method) else ast.parse(self._forwarding(method)).body
        if docstring:
            body = [ast.Expr(ast.Constant(sync_text(docstring))), *body]

        arguments = deepcopy(method.args)
        for each in ast.walk(arguments):
            if isinstance(each, ast.arg):
                each.annotation = sync_type(each.annotation)

        name = PROTOCOLS.get(method.name, method.name)
        returns = sync_type(method.returns)
        return ast.FunctionDef(name, arguments, body, method.decorator_list, returns, type_params=method.type_params)

    def _is_copied(self, method: Function) -> bool:
        """Return whether the method's body is translated, instead of being replaced by a call of `_inner`."""
        if method.name in BLOCKS:  # if all that it awaits are methods of its own class
            awaited = [each.value for each in ast.walk(method) if isinstance(each, ast.Await)]
            return all(re.match(r"self\.\w+\(", ast.unparse(each)) for each in awaited)
        signatures = [ast.unparse(each.args) for each in functions_of(self._node) if each.name == method.name]
        return method.name in COPIED or "Callable[" in "".join(signatures) or "AsyncIterator" in return_type(method)

    def _copied(self, method: Function) -> list[ast.stmt]:
        has_docstring = ast.get_docstring(method) is not None
        body = ast.Module(deepcopy(method.body[has_docstring:]), [])
        translated: ast.Module = BodyTranslator(self, method).visit(body)
        return translated.body

    def _forwarding(self, method: Function) -> str:
        """Return the source of a body that passes the call to `_inner`."""
        function = FUNCTIONS.get((self._node.name, method.name))
        if function:
            return f"return {function}({', '.join(['self._inner', 'self._thread', *forwarded(method.args)])})"
        call = self.call(method, ", ".join(forwarded(method.args)))
        if method.name == "__aexit__":
            return f"with suppress(ClientClosed):\n    {call}"
        if method.name == "__anext__":
            return f"try:\n    return {call}\nexcept StopAsyncIteration:\n    raise StopIteration from None"
        if return_type(method) == "Self":
            return f"{call}\nreturn self"
        if (self._node.name, method.name) == ("AsyncDataSpace", "get"):
            return f"if {' and '.join([IS_EMBEDDED, *no_options(method.args)])}:{EMBEDDED_READ}\nreturn {call}"
        return call if return_type(method) == "None" else f"return {call}"


def forwarded(arguments: ast.arguments) -> Iterator[str]:
    """The arguments for the same method. An iterable of the application is read on the caller's thread."""
    for each in arguments.args[1:]:
        kind = re.match(r"Iterable|Mapping", ast.unparse(each.annotation) if each.annotation else "")
        to_list = {"keys": "list_of_keys", "values": "list_of_values"}.get(each.arg, "list")
        yield f"{to_list if kind[0] == 'Iterable' else 'dict'}({each.arg})" if kind else each.arg
    if arguments.vararg:
        yield f"*{arguments.vararg.arg}"
    for each in arguments.kwonlyargs:
        yield "tx=inner_of(tx)" if each.arg == "tx" else f"{each.arg}={each.arg}"
    if arguments.kwarg:
        yield f"**{arguments.kwarg.arg}"


def no_options(arguments: ast.arguments) -> Iterator[str]:
    """The conditions under which a call has no options."""
    for each, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        assert default is not None, f"the option {each.arg} has a default"
        yield f"{each.arg} is {ast.unparse(default)}"
    if arguments.kwarg:
        yield f"not {arguments.kwarg.arg}"


def properties(constructor: Function) -> Iterator[ast.stmt]:
    """Properties for the public attributes that a constructor declares, with the docstrings below them."""
    for node, below in zip(constructor.body, [*constructor.body[1:], None], strict=True):
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Attribute) and node.target.attr[0] != "_":
            name = node.target.attr
            kind = ast.unparse(sync_type(node.annotation))
            (method,) = ast.parse(f"@property\ndef {name}(self) -> {kind}:\n    return self._inner.{name}").body
            assert isinstance(method, ast.FunctionDef), "the text above is a function"
            method.body[:0] = [below] if isinstance(below, ast.Expr) else []
            yield method


def module_source(name: str, module: ast.Module) -> str:
    """A module of the synchronous client, with more imports than it needs."""
    head = [line for line in IMPORTS.splitlines() if f".sync.{name} " not in line]
    source = ".".join(PATHS[name].relative_to(ROOT).with_suffix("").parts)

    for node in module.body:
        if isinstance(node, ast.ImportFrom):
            head += sync_imports(node)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            head.append(f"from {source} import {ast.unparse(target)}")
        elif isinstance(node, ast.ClassDef | Function):
            head.append(f"from {source} import {node.name}")

    classes = "\n".join(ClassTranslator(node, name).source() for node in classes_of(module))
    return "\n".join([*head, classes])


def ruff(path: Path, source: str, *command: str) -> str:
    """Pass the source through ruff, with the settings for this path, and return the result."""
    asked = [sys.executable, "-m", "ruff", *command, "--quiet", "--stdin-filename", str(path), "-"]
    return subprocess.run(asked, cwd=ROOT, input=source, stdout=subprocess.PIPE, text=True, check=True).stdout


def generate(target: Path) -> None:
    """Write the generated modules below target/kvstore/client/sync."""
    (target / PACKAGE).mkdir(parents=True, exist_ok=True)
    for name, module in SOURCES.items():
        if classes_of(module):
            path = PACKAGE / f"{'base_client' if name == 'client' else name}.py"
            source = FIRST_LINE.format(PATHS[name].relative_to(ROOT).as_posix()) + module_source(name, module)
            source = ruff(path, source, "check", "--fix", "--select=F401,I")
            (target / path).write_text(ruff(path, source, "format"), encoding="utf-8")


def generated(root: Path) -> list[Path]:
    """The generated modules among those of root/kvstore/client/sync."""
    return [path for path in (root / PACKAGE).glob("*.py") if path.read_text("utf-8").startswith(MARK)]
