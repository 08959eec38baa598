"""Example: the few operations that show one violation, and sentences that explain them."""

from dataclasses import dataclass, field

from chaos.history import Operation


@dataclass(frozen=True, slots=True)
class Example:
    """One violation of a check."""

    sentences: list[str]
    blamed: list[Operation] = field(default_factory=list)
    """The operations that contradict the guarantee."""
    context: list[Operation] = field(default_factory=list)
    """Other operations that a reader needs, the most important first."""
    concurrent: list[Operation] = field(default_factory=list)
    """The operations that were open at that moment. They could have explained the result, and do not."""
    steps: list[str] = field(default_factory=list)
    """The links of a cycle of transactions."""
    names: dict[Operation, str] = field(default_factory=dict)
    """The names that the sentences give to transactions."""
