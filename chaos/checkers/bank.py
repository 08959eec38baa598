"""Bank workload: transfers move money between accounts, so every read shows the same total and no negative balance."""

from collections.abc import Hashable, Iterable, Iterator

from chaos.checkers.verdict import Checked, Verdict, verdict_of
from chaos.history import Operation, Outcome


def check(operations: Iterable[Operation], total: int | None = None) -> Verdict:
    """Check reads, whose results are sets of pairs (account, balance). Without `total`, the first read determines it.

    Raises ValueError for operations other than read and transfer.
    """
    findings: list[str] = []
    reads = 0
    for operation in operations:
        if operation.kind not in ("read", "transfer"):
            raise ValueError(f"a bank supports read and transfer, not {operation.kind!r}: {operation}")
        if operation.kind == "transfer" or operation.outcome is not Outcome.OK:
            continue
        reads += 1
        balances = dict(_balances(operation))
        found = sum(balances.values())
        total = found if total is None else total
        if found != total:
            findings.append(f"the total was {found}, not {total}: {operation}")
        debts = [account for account, balance in balances.items() if balance < 0]
        if debts:
            findings.append(f"account {debts[0]!r} had {balances[debts[0]]}: {operation}")
    return verdict_of(tuple(findings), checked=Checked(reads, "read"))


def _balances(operation: Operation) -> Iterator[tuple[Hashable, int]]:
    if not isinstance(operation.output, frozenset):
        raise ValueError(f"the result of a read must be a map of accounts to balances: {operation}")
    for account, balance in operation.output:
        if not isinstance(balance, int):
            raise ValueError(f"a balance must be an integer, not {balance!r}: {operation}")
        yield account, balance
