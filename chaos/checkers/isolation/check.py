"""Checks whether a history of transactions on lists or registers keeps an isolation level.

A history is invalid if no order of its writes is possible, and valid if a possible order is found. For list-append the
verdict is always definite, except under snapshot isolation if several appends to a key were never read: the order of
all others is known. For registers whose writers do not read first, the search for an order may fail, and the verdict is
unknown. That is more likely for long histories with few keys. Both checks require that the workload writes each element
or value once per key.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass

from chaos.checkers.isolation import cycles, list_append, rw_register
from chaos.checkers.isolation.graph import PROCESS, REALTIME, Graph, link_processes, link_real_time, link_timeline
from chaos.checkers.isolation.inference import OrderGraph
from chaos.checkers.isolation.levels import G_NONADJACENT, LEVELS, Level
from chaos.checkers.isolation.transactions import APPEND, WRITE, Records, to_records
from chaos.checkers.isolation.versions import Anomaly, Observations
from chaos.checkers.verdict import Answer, Checked, Verdict
from chaos.history import Operation, Outcome

_NO_ORDER_FOUND = (
    "no contradiction was found, but also no order that explains every read, since some writes were never read"
)

STRICT = LEVELS["strict-serializable"]


@dataclass(frozen=True, slots=True)
class IsolationVerdict(Verdict):
    """A verdict with every anomaly found, including those that the level allows."""

    anomalies: tuple[Anomaly, ...] = ()


def check_lists(operations: Iterable[Operation], level: Level = STRICT, *, complete: bool = False) -> IsolationVerdict:
    """Check transactions of reads and appends to lists.

    complete: every append is in the history, so that a read of another element is an anomaly. Raises ValueError for an
    operation that is not such a transaction.
    """
    records = to_records(operations, APPEND)
    return _check(
        records, list_append.observe(records, updates_kept=level.forbids_lost_updates, complete=complete), level
    )


def check_registers(
    operations: Iterable[Operation], level: Level = STRICT, *, complete: bool = False
) -> IsolationVerdict:
    """Check transactions of reads and writes. Registers start as None. Otherwise like `check_lists`."""
    records = to_records(operations, WRITE)
    # A serial order is found more easily than one of snapshots, and proves more.
    levels = (level.serial, level) if level.largest_forbidden is G_NONADJACENT else (level,)
    for stage in levels:
        found = rw_register.observe(records, updates_kept=stage.forbids_lost_updates, complete=complete)
        verdict = _check(records, found, stage)
        if verdict.answer is Answer.VALID:
            break
    return verdict


def _check(records: Records, found: Observations, level: Level) -> IsolationVerdict:
    graph = Graph([[] for _ in records.operations])
    if PROCESS in level.order_edges:
        link_processes(graph, records.operations)
    if REALTIME in level.order_edges:
        link_timeline(graph, records.operations)

    snapshots = level.largest_forbidden is G_NONADJACENT
    orders = OrderGraph(graph, _sessions(records, level), found.chains, level.kinds, snapshots)
    anomalies = tuple(found.anomalies)
    answer = orders.infer()
    if answer is Answer.INVALID:
        if REALTIME in level.order_edges:
            # The search had moments of time as nodes. A cycle is explained with direct edges between transactions.
            graph.drop_edges(REALTIME)
            link_real_time(graph, records.operations)
        anomalies += tuple(cycles.anomalies(graph, records, found.chains, level))

    checked = Checked(sum(each.outcome is Outcome.OK for each in records.operations), "transaction")

    # A forbidden anomaly decides the verdict, whatever else is unknown.
    broken = tuple(str(anomaly) for anomaly in anomalies if _is_forbidden(anomaly, level))
    if broken:
        return IsolationVerdict(Answer.INVALID, broken, anomalies=anomalies, checked=checked)

    reasons_unknown = tuple(dict.fromkeys(found.reasons_unknown))
    if not reasons_unknown and answer is Answer.UNKNOWN:
        reasons_unknown = (_NO_ORDER_FOUND,)
    answer = Answer.UNKNOWN if reasons_unknown else Answer.VALID
    return IsolationVerdict(answer, reasons_unknown, anomalies=anomalies, checked=checked)


def _sessions(records: Records, level: Level) -> list[Hashable]:
    """Return the session of each transaction whose place in it is certain, or None: only acknowledged ones have one,
    and only if the level keeps the order of sessions.
    """
    if PROCESS not in level.order_edges:
        return [None] * len(records)
    return [operation.process if operation.known_outcome is Outcome.OK else None for operation in records.operations]


def _is_forbidden(anomaly: Anomaly, level: Level) -> bool:
    """Return whether the level forbids the anomaly. Only forbidden cycles are searched for; others are listed in the
    level.
    """
    is_cycle = anomaly.name.startswith("G") and anomaly.name not in ("G1a", "G1b")
    return is_cycle or anomaly.name in level.anomalies
