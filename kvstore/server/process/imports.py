"""Resolves lazy imports when a node starts.

The gateways use the client, which imports some of its parts lazily. In a running node such an import would pause the
protocols, fail when no more files can be opened, or read the files of another release after an upgrade.
"""

import sys
from collections.abc import Iterator
from types import LazyImportType, ModuleType


def resolve_lazy_imports() -> None:
    """Resolve the lazy imports of our loaded modules, and of those that this loads."""
    while unresolved := list(_unresolved_names()):
        for module, name in unresolved:
            getattr(module, name)


def _unresolved_names() -> Iterator[tuple[ModuleType, str]]:
    for module_name, module in list(sys.modules.items()):
        # The command line has done its work, and the lazy imports of a package are names for applications.
        is_ours = module_name.startswith("kvstore.") and not module_name.startswith("kvstore.cli.")
        if is_ours and "__path__" not in vars(module):
            yield from ((module, name) for name, value in vars(module).items() if _is_needed_import(value))


def _is_needed_import(value: object) -> bool:
    # Scheduled backups run in a process of their own. A lazy import shows its source only in its `repr`.
    return isinstance(value, LazyImportType) and "'kvstore.client.backup." not in repr(value)
