"""Mutations: replace an attribute of a module or class for a while, and describe the rule that this breaks."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import ModuleType
from typing import Any, Final

from chaos.mutations.usage import Usage

Owner = ModuleType | type
NOT_IN_NODES: Final = ("chaos.", "kvstore.client.", "kvstore.layers.", "kvstore.sim.", "kvstore.storage.memory_engine")
"""Prefixes of modules that real nodes do not run."""
CAUSAL_CODE: Final = ("node.causal.", "node.split.", "replication.attempts", "replication.write_rules")
COMMIT_CODE: Final = (
    "transactions.coordinator",
    "transactions.lock",
    "transactions.range_index",
    "transactions.validation",
)
CODE_OF_MODES: Final = {
    "leader": ("node.leader.", "node.raft.snapshots.", "replication.raft.", *COMMIT_CODE),
    "leaderless": ("node.leaderless.", "node.intents.", "replication.leaderless.", *CAUSAL_CODE),
    "multileader": ("node.multileader.", "replication.multileader.", "transactions.causal_commits", *CAUSAL_CODE),
}
"""Prefixes of the modules of `kvstore` that serve the keyspaces of some replication modes only."""


@contextmanager
def replaced(owner: Owner, name: str, replacement: Any) -> Iterator[None]:
    """Set `owner.name` to `replacement` inside the context."""
    original = owner.__dict__[name]
    setattr(owner, name, replacement)
    try:
        yield
    finally:
        setattr(owner, name, original)


@dataclass(frozen=True, slots=True)
class Patch:
    """One replacement: `wrap` receives the original attribute and returns its replacement."""

    owner: Owner
    name: str
    wrap: Callable[[Any], Any]

    @property
    def module_name(self) -> str:
        """The module whose code it changes."""
        return self.owner.__name__ if isinstance(self.owner, ModuleType) else self.owner.__module__

    @property
    def modes(self) -> list[str]:
        """The replication modes whose keyspaces may use that module."""
        module = self.module_name.removeprefix("kvstore.")
        return [mode for mode, code in CODE_OF_MODES.items() if module.startswith(code)] or list(CODE_OF_MODES)


class Break(tuple[Patch, ...]):
    """All patches that together break a rule."""

    __slots__ = ()

    @contextmanager
    def __call__(self) -> Iterator[Usage]:
        usage = Usage()
        with ExitStack() as stack:
            for patch in self:
                replacement = usage.watch(patch.name, patch.wrap(patch.owner.__dict__[patch.name]))
                stack.enter_context(replaced(patch.owner, patch.name, replacement))
            yield usage


def replace_with(owner: Owner, name: str, replacement: Any) -> Break:
    """Return a Break that replaces an attribute."""
    return Break([Patch(owner, name, lambda original: replacement)])


def wrap_with(owner: Owner, name: str, wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> Break:
    """Return a Break that wraps a function: `wrap(original)` replaces it."""
    return Break([Patch(owner, name, wrap)])


def combine(*breaks: Break) -> Break:
    """Combine several Breaks into one."""
    return Break(patch for each in breaks for patch in each)


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule on which safety depends. Inside the context `broken()` the rule is violated."""

    name: str
    description: str
    """The rule in words, as it holds without the mutation."""
    broken: Break
    mode: str = "leader"
    """The mode of the simulator that detects the violation."""

    def __str__(self) -> str:
        return f"{self.name}: {self.description}"

    @property
    def runs_in_nodes(self) -> bool:
        """Whether the mutation changes only code that real nodes run, not clients or parts of the simulator."""
        return not any(patch.module_name.startswith(NOT_IN_NODES) for patch in self.broken)

    def check_used_in(self, mode: str, *, has_intents: bool = False) -> None:
        """Raise ValueError if the mutation changes only the code of other replication modes."""
        modes = {each for patch in self.broken for each in patch.modes}
        # Intents are in a hidden keyspace in leader mode.
        if mode in modes or (has_intents and "leader" in modes):
            return

        advice = f"use --mode {' or '.join(sorted(modes))}"
        if mode == "leaderless" and "leader" in modes:
            advice += ", or a workload with transactions"
        raise ValueError(f"this run in mode {mode} does not use the rule {self.name}: {advice}")


def return_false(*args: Any, **kwargs: Any) -> bool:
    return False


def return_true(*args: Any, **kwargs: Any) -> bool:
    return True


def do_nothing(*args: Any, **kwargs: Any) -> None:
    """Do nothing; replaces a function whose effect is to be left out."""
