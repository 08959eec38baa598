"""Shows the progress of a split until its switch."""

import time
from typing import TYPE_CHECKING

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.plan_view import STALLED_S, Bar, Progress, progress_display
from kvstore.core.errors import ChangeIncomplete, KvError

if TYPE_CHECKING:
    from kvstore.partitioning.split import Split, SplitPlan, SplitProgress

INTERRUPTED = 130
LOOKUP_TIMEOUT_S = 2.0


def running_split(context: Context, name: str) -> "SplitProgress | None":
    """Return the split of a keyspace; None also if the nodes are too old for the request, or lack a majority."""
    try:
        return context.client.splits.show(name, timeout=LOOKUP_TIMEOUT_S).running
    except KvError:
        return None


def follow_split(context: Context, started: "SplitProgress") -> None:
    """Return at the switch. Raises SplitCancelled, or CommandRefused after Ctrl-C and after --timeout."""
    rows = 0
    advanced_at = time.monotonic()

    try:
        with progress_display(context) as show:
            for progress in context.client.splits.follow(started, timeout=context.settings.timeout):
                if progress.rows_copied != rows:
                    rows = progress.rows_copied
                    advanced_at = time.monotonic()

                is_stalled = time.monotonic() - advanced_at >= STALLED_S
                bar = Bar(progress.copied_share, progress.activity)
                show(Progress(bar, milestone=progress.split, stalls=progress.waits_for if is_stalled else ()))
    except KeyboardInterrupt:
        message = "interrupted: the split continues in the cluster"
        raise CommandRefused(message, next_steps(started.name, started.split), INTERRUPTED) from None
    except ChangeIncomplete as error:
        raise CommandRefused(str(error), next_steps(started.name, started.split), error.exit_code) from None


def next_steps(name: str, target: "Split | SplitPlan") -> str:
    """The first command begins a new split if this one was cancelled, so it must not omit the hash tags."""
    tags = " --hash-tags" if target.hash_tags else ""
    return (
        f"follow it: kvstore keyspace alter {name} --partitions {target.partitions}{tags}\n"
        f"  cancel it: kvstore keyspace cancel-split {name}"
    )
