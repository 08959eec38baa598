"""The list of workloads, and the choice of the one that fits a name and a replication mode."""

from chaos.workloads.atomic_pairs import AtomicPairs
from chaos.workloads.causal_documents import CausalDocuments
from chaos.workloads.causal_register import CausalRegisters
from chaos.workloads.causal_transactions import CausalTransactions
from chaos.workloads.consumer_group import ConsumerGroups
from chaos.workloads.crdt import Carts, Counters, Sets
from chaos.workloads.documents import Documents
from chaos.workloads.edits import Edits
from chaos.workloads.expiry import ExpiringCrdts, Renewals
from chaos.workloads.leaderless_transactions import Checkouts, LeaderlessAppends
from chaos.workloads.lock import Locks
from chaos.workloads.merge_function import Lists
from chaos.workloads.outbox import Outbox
from chaos.workloads.recipes.election import Elections
from chaos.workloads.recipes.mirror import Mirrors
from chaos.workloads.recipes.queue import Queues
from chaos.workloads.recipes.waiting import WaitingCalls
from chaos.workloads.register import Registers
from chaos.workloads.seats import LeaderlessSeats, Seats
from chaos.workloads.session import Sessions
from chaos.workloads.transactions import Appends, Bank
from chaos.workloads.unique_keys import Deletes, SloppyPuts
from chaos.workloads.watch import Watches
from chaos.workloads.workload import MODES, Workload

WORKLOADS: tuple[type[Workload], ...] = (
    Registers, CausalRegisters, Counters, Sets, Carts, Lists, Appends, Bank, Watches, Sessions, Locks, SloppyPuts,
    Deletes, Edits, AtomicPairs, ConsumerGroups, CausalTransactions, LeaderlessAppends, Checkouts, Queues, Mirrors,
    Elections, Seats, LeaderlessSeats, ExpiringCrdts, Renewals, WaitingCalls, Outbox, Documents,
    CausalDocuments,
)  # fmt: skip
NAMES = tuple(dict.fromkeys(kind.name for kind in WORKLOADS))


def names_for(mode: str) -> list[str]:
    return [kind.name for kind in WORKLOADS if mode in kind.modes]


def kind_for(name: str, mode: str) -> type[Workload]:
    """Return the workload class. Raises ValueError, which lists the workloads of the mode."""
    fitting = ", ".join(names_for(mode))
    kinds = [kind for kind in WORKLOADS if kind.name == name]
    if not kinds:
        raise ValueError(f"there is no workload {name}; for mode {mode} there are: {fitting}")
    for kind in kinds:
        if mode in kind.modes:
            return kind
    modes = " or ".join(each for each in MODES if any(each in kind.modes for kind in kinds))
    raise ValueError(f"{name} is for mode {modes}; for mode {mode} there are: {fitting}")
