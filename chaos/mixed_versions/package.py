"""Imports another revision's `kvstore` into this process, beside the current one.

Python finds modules by name in `sys.modules`, and protobuf finds messages by name in a pool. So while code of the other
package runs, its modules replace the current ones there, including those it imports late; its messages have a pool of
their own. Neither package can use the other's objects: they cross as bytes, or are rebuilt by `convert`.

`renamed.json` maps each former dotted name of a module, class or member to today's one.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields, is_dataclass
from enum import Enum
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final

import msgspec
from google.protobuf import descriptor_pool

from chaos.mixed_versions.revisions import checkout

NAME = "kvstore"


class Unknown(Exception):
    """The other package does not have this name."""


class Package:
    """The package in a folder made by `revisions.checkout`. The folder must exist as long as the package is used."""

    def __init__(self, tree: Path) -> None:
        self._tree = str(tree)
        self._has_former_names = has_former_names(tree)
        self._modules: dict[str, ModuleType] = {}
        self._found: dict[tuple[str, str], Any] = {}
        with self._own_messages(), self.active():
            self.node: Any = import_module("kvstore.node.node")
            self.effects: Any = import_module("kvstore.node.effects")
            self.frames: Any = import_module("kvstore.wire.frames")
            self.encode_ring: Any = self.find("kvstore.wire.rings.encode_ring")

    @contextmanager
    def active(self) -> Iterator[None]:
        """Make `import kvstore` return this package inside the context. Its code must not run outside of it."""
        ours = _remove_modules()
        sys.modules.update(self._modules)
        sys.path.insert(0, self._tree)
        try:
            yield
        finally:
            sys.path.remove(self._tree)
            self._modules = _remove_modules()
            sys.modules.update(ours)

    @contextmanager
    def _own_messages(self) -> Iterator[None]:
        """Use a separate descriptor pool. Generated code registers its messages in the default one, which rejects
        duplicates.
        """
        ours, pool = descriptor_pool.Default, descriptor_pool.DescriptorPool()
        descriptor_pool.Default = lambda: pool
        try:
            yield
        finally:
            descriptor_pool.Default = ours

    def find(self, name: str) -> Any:
        """Return the class or function that has this dotted name today. Works only inside `active`. Raise Unknown."""
        name = name.replace(".config.sections.", ".config.")  # every revision has the tables there
        module, _, kind = (former_name(name) if self._has_former_names else name).rpartition(".")
        if (module, kind) not in self._found:
            self._found[module, kind] = _find_definition(module, kind)
        if (found := self._found[module, kind]) is None:
            raise Unknown(name)
        return found

    def member(self, kind: type, name: str) -> str:
        """Return the name that a member of a current class has in this package."""
        if not self._has_former_names:
            return name
        return former_name(f"{kind.__module__}.{kind.__qualname__}.{name}").rpartition(".")[2]

    def convert(self, value: Any) -> Any:
        """Rebuild a value with the classes of this package, without the fields that it does not have. Works only inside
        `active`.

        Raises Unknown.
        """
        match value:
            case Enum():
                return self._class_of(value)(value.value)
            case tuple() if hasattr(value, "_fields"):
                return self._class_of(value)(*map(self.convert, value))
            case tuple() | list():
                return type(value)(map(self.convert, value))
            case dict():
                return {key: self.convert(item) for key, item in value.items()}
            case msgspec.Struct():
                names = type(value).__struct_fields__
                known = set(self._class_of(value).__struct_fields__)
            case _ if is_dataclass(value):
                names = tuple(field.name for field in fields(value) if field.init)
                known = {field.name for field in fields(self._class_of(value))}
            case _:
                return value
        renamed = {self.member(type(value), name): name for name in names}
        return self._class_of(value)(
            **{t: self.convert(getattr(value, ours)) for t, ours in renamed.items() if t in known}
        )

    def _class_of(self, value: object) -> Any:
        """Return the class of this package that corresponds to the value's class."""
        return self.find(f"{type(value).__module__}.{type(value).__qualname__}")


@contextmanager
def package_of(revision: str) -> Iterator[Package]:
    """Check out a revision and yield its package. Raise ConfigError if git does not have it."""
    with checkout(revision) as tree:
        yield Package(tree)


def _find_definition(module: str, name: str) -> Any:
    """Return what a module calls `name`. If the code has moved since, return the only such thing in the same layer."""
    with suppress(ImportError, AttributeError):
        return getattr(import_module(module), name)
    layer = module.split(".")[:2]
    neighbours = [each for path, each in sys.modules.items() if path.split(".")[:2] == layer]
    found = {vars(each)[name] for each in neighbours if name in vars(each)}
    return found.pop() if len(found) == 1 else None


def _remove_modules() -> dict[str, ModuleType]:
    """Remove and return all modules of the package from `sys.modules`, as if it had never been imported."""
    names = [name for name in sys.modules if name.startswith(NAME) and name.partition(".")[0] == NAME]
    return {name: sys.modules.pop(name) for name in names}


_TODAY: Final[dict[str, str]] = json.loads(Path(__file__).with_name("renamed.json").read_text(encoding="utf-8"))
_FORMER: Final = {today: former for former, today in _TODAY.items()}
_RENAMED_MODULE: Final = Path("kvstore", "node", "step_output.py")


def has_former_names(tree: Path) -> bool:
    """Return whether the revision checked out in this folder is older than the renaming."""
    return not (tree / _RENAMED_MODULE).exists()


def former_name(name: str) -> str:
    """Return the former dotted name of a module, class or member; the name itself if it did not change."""
    if name in _FORMER:
        return _FORMER[name]
    owner, _, last = name.rpartition(".")
    return f"{former_name(owner)}.{last}" if owner else last
