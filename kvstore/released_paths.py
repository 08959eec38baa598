"""Module paths that released public names had: `from kvstore.client.async_client import AsyncClient` keeps working.

Everything here exists for programs written against past releases and for nothing else. `import kvstore` is the way to
all public names; a former path gives the same objects.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MOVED: Final = {
    "kvstore.client.async_client": "kvstore.client.aio.client",
    "kvstore.client.async_lock": "kvstore.client.aio.lock",
    "kvstore.client.async_session": "kvstore.client.aio.session",
    "kvstore.client.async_space": "kvstore.client.aio.space",
    "kvstore.client.client": "kvstore.client.sync.client",
    "kvstore.client.events": "kvstore.client.results",
    "kvstore.client.lock": "kvstore.client.sync.lock",
    "kvstore.client.lost_values": "kvstore.client.results",
    "kvstore.client.session": "kvstore.client.sync.session",
    "kvstore.client.space": "kvstore.client.sync.space",
    "kvstore.client.transactions.async_transaction": "kvstore.client.aio.transaction",
    "kvstore.client.transactions.transaction": "kvstore.client.sync.transaction",
    "kvstore.core.edits": "kvstore.data_model.edits",
    "kvstore.core.merge_functions": "kvstore.crdt.merge_functions",
    "kvstore.core.merge_functions.functions": "kvstore.crdt.merge_functions.functions",
    "kvstore.core.typed_values": "kvstore.data_model.typed_values",
    "kvstore.core.vector_clocks": "kvstore.clocks.vector_clocks",
    "kvstore.core.versions": "kvstore.clocks.versions",
    "kvstore.local.embedded": "kvstore.embedded.database",
    "kvstore.sim.catalog": "kvstore.faults.catalog",
    "kvstore.sim.conditions": "kvstore.faults.conditions",
    "kvstore.sim.distances": "kvstore.faults.distances",
    "kvstore.sim.faults": "kvstore.faults",
}
"""Former path → today's."""
RENAMED: Final = {"kvstore.core.typed_values": {"MARK": "MAGIC"}}
"""Former path → former name → today's."""


class _Finder:
    """Finds former paths; it is asked last, after all other finders have failed."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in MOVED:
            return None

        is_package = any(former.startswith(f"{name}.") for former in MOVED)
        # A subclass of importlib.abc.Loader would satisfy the type, and cost every start the import of that module.
        return ModuleSpec(name, _Loader(), is_package=is_package)  # type: ignore[arg-type]


class _Loader:
    """Fills a module with the names of the one that took its place."""

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        source = vars(import_module(MOVED[module.__name__]))
        vars(module).update({name: value for name, value in source.items() if not name.startswith("__")})
        for former, name in RENAMED.get(module.__name__, {}).items():
            setattr(module, former, source[name])


def install() -> None:
    """Make the former paths importable."""
    if _Finder not in sys.meta_path:
        sys.meta_path.append(_Finder)
