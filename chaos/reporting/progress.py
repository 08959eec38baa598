"""Progress of a run: one live line on a terminal, and a permanent line for every event.

Counting costs an addition or two, from any thread or task. A separate thread draws the live line four times a second.
Without a terminal only the events are printed.
"""

import textwrap
import time
from collections import Counter
from collections.abc import Callable
from types import TracebackType
from typing import Self

lazy from rich.console import Console  # the import takes 30 ms, which only callers without a console pay
lazy from rich.live import Live
lazy from rich.text import Text

from chaos.history import Outcome
from chaos.reporting.formatting import counted

_RATE_OVER_S = 2.0
_BAR_WIDTH = 20


class ProgressDisplay:
    """Shows the progress of a run while it is used as a context manager."""

    def __init__(
        self, seconds: float, console: Console | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Create it for a run with an expected duration of `seconds`."""
        if console is None:
            console = Console()
        self._console = console
        self._clock = clock
        self._seconds = seconds
        self.began = clock()
        self._outcomes: Counter[Outcome] = Counter()
        self._errors: Counter[str] = Counter()
        self._faults: Counter[str] = Counter()
        self._live: Live | None = None
        self._rate_measured = (self.began, 0)
        self._rate = 0.0

    def __enter__(self) -> Self:
        if self._console.is_terminal:

            def line() -> Text:
                return Text(self.line(), no_wrap=True, overflow="ellipsis")

            self._live = Live(console=self._console, get_renderable=line, transient=True)
            self._live.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._live is not None:
            self._live.stop()

    # --- events
    # -----------------------------------------------------------------------------------------------------------

    def count(self, outcome: Outcome, error: str = "") -> None:
        """Count a finished call; `error` is the name of its error, if any."""
        self._outcomes[outcome] += 1
        if error:
            self._errors[error] += 1

    def fault_began(self, fault: str, at: float | None = None) -> None:
        """Report that a fault began."""
        self._faults[fault] += 1
        self.print_line(f"+ {fault}", "red", at)

    def fault_ended(self, fault: str, undone: str = "", at: float | None = None) -> None:
        """Report that a fault was undone; `undone` describes how."""
        self._faults[fault] -= 1
        self.print_line(f"- {undone or fault}", "green", at)

    def healed(self, at: float | None = None) -> None:
        """Report that all faults were undone."""
        self._faults.clear()
        self.print_line("all healed", at=at)

    def print_line(self, text: str, style: str | None = None, at: float | None = None) -> None:
        """Print a permanent line with its time, by default now. On a terminal a long one continues below its text."""
        at = self._clock() - self.began if at is None else at
        time_text = f"{at:7.1f} s  "
        lines = [time_text + text]
        if self._console.is_terminal:
            indent = " " * (len(time_text) + len(text) - len(text.lstrip()))
            lines = textwrap.wrap(
                lines[0], self._console.width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
            )
        for line in lines:
            self._console.print(line, style=style, markup=False, highlight=False, emoji=False, soft_wrap=True)

    # --- live line
    # --------------------------------------------------------------------------------------------------------

    def line(self) -> str:
        """Return the current state in one line."""
        now = self._clock()
        done = sum(self._outcomes.values())
        then, before = self._rate_measured
        if now - then >= _RATE_OVER_S or not self._rate:
            self._rate = (done - before) / max(now - then, 0.001)
            self._rate_measured = now, done
        elapsed = now - self.began
        filled = min(_BAR_WIDTH, int(_BAR_WIDTH * elapsed / max(self._seconds, 0.001)))
        parts = [
            f"{'━' * filled}{'╌' * (_BAR_WIDTH - filled)} {elapsed:.0f}/{self._seconds:.0f} s",
            f"{self._rate:,.0f} operations/s",
        ]
        if bad := self._outcomes[Outcome.FAILED] + self._outcomes[Outcome.UNKNOWN]:
            worst = ", ".join(name for name, _ in self._errors.most_common(2))
            parts.append(counted(bad, "error") + (f" ({worst})" if worst else ""))
        parts.append(", ".join(name for name, count in self._faults.items() if count > 0) or "no fault")
        return " · ".join(parts)
