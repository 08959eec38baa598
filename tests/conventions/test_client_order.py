"""The packages of `kvstore/client` have an order, and the layers know only the client's interface for them.

The docstring of `kvstore.client` gives the order. Lazy imports and those for type checkers count, too.
"""

import ast
import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.repository import imports_of

SOURCE = Path(__file__).parents[2] / "kvstore"
CLIENT = SOURCE / "client"

LISTED = re.findall(r"^    (\w+)/ ", ast.get_docstring(ast.parse((CLIENT / "__init__.py").read_text("utf-8"))), re.M)
ORDER = [f"client.{name}" for name in LISTED]
ORDER.insert(ORDER.index("client.foundation") + 1, "layers")

UPWARD_IMPORTS = {  # this set may only shrink
    # Methods that lead to a higher package. Their imports are lazy.
    ("client.aio.transaction", "layers.documents.documents.AsyncDocuments"),
    ("layers.queues.queue", "client.api.space.AsyncSpace"),
    ("client.sync.space_handle", "client.arrow.source.ArrowSource"),
    ("client.sync.space_handle", "client.arrow.source.open_source"),
    ("client.sync.space_handle", "client.arrow.writing.write_table"),
}

FOR_LAYERS = (
    "client.foundation",
    "client.basics",
    "client.values",
    "client.arguments",
    # The classes that an application has, too. A layer calls only their public methods, which ruff checks.
    "client.aio.data_space.AsyncDataSpace",
    "client.aio.transaction.AsyncTransaction",
    "client.aio.transaction.AsyncTransactionSpace",
    "client.aio.watch.AsyncWatch",
    "client.api.space.AsyncSpace",
    # Packages without I/O
    "core",
    "clocks",
    "data_model",
    "partitioning",
    "indexing",
    "transactions.messages.DURATION_MS_MAX",
    "transactions.messages.OPERATIONS_MAX",
)


def is_in(name, packages):
    return any(name == package or name.startswith(f"{package}.") for package in packages)


def imports_in(package):
    """Return the pairs of a module in this package and a name that it imports, both without `kvstore`."""
    return {
        (".".join(path.relative_to(SOURCE).with_suffix("").parts), imported.removeprefix("kvstore."))
        for path in SOURCE.joinpath(*package.split(".")).rglob("*.py")
        for imported in imports_of(path)
        if imported.startswith("kvstore.")
    }


def upward_imports(package):
    higher = ORDER[ORDER.index(package) + 1 :]
    return {(here, there) for here, there in imports_in(package) if is_in(there, higher)}


def test_every_module_has_its_place_in_the_order():
    assert sorted(LISTED) == sorted(path.parent.name for path in CLIENT.glob("*/__init__.py"))
    assert [path.name for path in CLIENT.glob("*.py")] == ["__init__.py"]


def test_a_package_imports_only_lower_ones():
    assert {pair for package in ORDER for pair in upward_imports(package)} == UPWARD_IMPORTS


@pytest.mark.parametrize("layer", sorted(path.parent.name for path in SOURCE.glob("layers/*/__init__.py")))
def test_a_layer_knows_neither_the_internals_of_the_client_nor_another_layer(layer):
    imported = imports_in(f"layers.{layer}")

    assert imported
    assert {(here, there) for here, there in imported if not is_in(there, (*FOR_LAYERS, f"layers.{layer}"))} == set()


def private_members(node):
    """Return the private names of the methods in this code, and of the attributes that it uses on `self`."""
    methods = {each.name for each in ast.walk(node) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)}
    attributes = set(re.findall(r"\b(?:self|super\(\))\.(\w+)", ast.unparse(node)))
    return {name for name in methods | attributes if re.match(r"_[a-z]", name)}


def test_a_layer_uses_no_private_member_that_it_inherits_from_the_client():
    def members_of(cls):
        return private_members(ast.parse(inspect.getsource(cls)))

    paths = (path.relative_to(SOURCE.parent).with_suffix("") for path in SOURCE.glob("layers/*/[a-z]*.py"))
    modules = [import_module(".".join(path.parts)) for path in paths]
    heirs = {
        (cls, base)
        for module in modules
        for _, cls in inspect.getmembers(module, inspect.isclass)
        for base in cls.__mro__
        if cls.__module__ == module.__name__ and base.__module__.startswith("kvstore.client.")
    }

    assert heirs
    assert {(cls, name) for cls, base in heirs for name in members_of(cls) & members_of(base)} == set()


def modules_below(module, package):
    """Return the modules of a package that one of them imports, directly or through others."""
    imports = {(here, there.rpartition(".")[0]) for here, there in imports_in(package) if is_in(there, [package])}
    found, importers = set(), {module}
    while importers:
        importers = {there for here, there in imports if here in importers} - found
        found |= importers
    return found


def test_no_component_imports_the_runtime():
    components = modules_below("client.rpc.runtime", "client.rpc")

    assert "client.rpc.window" in components  # only the dispatcher imports it
    assert "client.rpc.runtime" not in components


def test_the_components_of_the_runtime_import_each_other_in_no_cycle():
    components = modules_below("client.rpc.runtime", "client.rpc")

    assert [module for module in components if module in modules_below(module, "client.rpc")] == []
