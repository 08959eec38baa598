"""What a layer may know and choose of a transaction's snapshot, beyond the public methods."""

from typing import Any, Final

from kvstore.client.aio.transaction import AsyncTransactionSpace, attempt_of
from kvstore.client.transactions.attempt import DURATION_S_MAX

TRANSACTION_S_MAX: Final = DURATION_S_MAX
"""No snapshot of a running transaction is older."""


def snapshot_time(tx: AsyncTransactionSpace[Any]) -> int:
    """Return the cluster's time at the snapshot that the first read has begun, as a timestamp of its hybrid clock."""
    return attempt_of(tx).as_of


def never_wait(tx: AsyncTransactionSpace[Any]) -> None:
    """Let the commit raise TransactionConflict if another transaction has locked one of its keys."""
    attempt_of(tx).never_waits = True
