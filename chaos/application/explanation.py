"""A failed run in sentences and as a timeline of faults and calls, for pytest's output and for the HTML report."""

import re
import time
from collections.abc import Iterator, Sequence
from itertools import groupby, islice, zip_longest
from math import inf
from pathlib import Path
from textwrap import fill
from typing import Final, NamedTuple

from chaos.application.calls import Call
from chaos.application.trial import SLOW_S, InjectedFault, Trial
from chaos.checkers.verdict import verdict_of
from chaos.fault_intervals import intervals_of
from chaos.history import Outcome
from chaos.nemesis.descriptions import describe
from chaos.recording import CheckResult, FaultInterval, Recording
from chaos.reporting.formatting import counted, duration
from chaos.reporting.html import page
from chaos.reporting.markup import Markup, element
from chaos.reporting.sections import section
from chaos.schedules import ScheduledFault
from kvstore.faults import (
    ClientWeather,
    Crash,
    Fault,
    Heal,
    Mend,
    NetworkFaults,
    Partition,
    Pause,
    Restart,
    Resume,
    Stop,
    Weather,
)
from kvstore.faults.units import SECOND

CALLS_SHOWN: Final = 18
CALLS_LEFT_OUT_MIN: Final = 3
"""A shorter gap saves little space, and often has the other half of a race."""
CALLS_IN_REPORT: Final = 2_000
EXAMPLES: Final = 3
"""How many calls of each remarkable kind are shown with their neighbours."""
WIDTH: Final = 110


class Row(NamedTuple):
    """A line of the timeline."""

    time: str
    caller: str
    event: str
    source: str = ""
    role: str = ""
    """A class of the report's style sheet: `blamed`, `beside` or `fault`."""


def as_text(trial: Trial, paragraphs: Sequence[str]) -> str:
    """Return the first paragraph, the faults, the timeline and the other paragraphs."""
    rows = list(_timeline(trial, _notable_calls(trial)))
    caller_width = max((len(row.caller) for row in rows), default=0)
    source_width = max((len(row.source) for row in rows), default=0)

    lines = []
    for row in rows:
        mark = "?" if row.role == "blamed" else " "
        origin = f"{row.caller:{caller_width}}  {row.source:{source_width}} " if row.caller else "***" * bool(row.time)
        lines.append(f"{mark} {row.time:>8}  {f'{origin} {row.event}'.strip()}")

    first, *others = (fill(each, WIDTH, break_on_hyphens=False) for each in paragraphs)
    faults = [fill(_sentence(fault), WIDTH, initial_indent="  - ", subsequent_indent="    ") for fault in trial.faults]
    return "\n\n".join(filter(None, ["\n".join([first, *faults]), "\n".join(lines), *others]))


def write_page(trial: Trial, paragraphs: Sequence[str], path: Path, *, test: str, error: str, again: str) -> None:
    """Write the harness's report, with this explanation in place of a checker's example."""
    recording = Recording(
        world="sim",
        mode="",
        workload=test,
        seed=trial.case.seed,
        again=again,
        began_at=time.time(),
        seconds=trial.seconds,
        nodes=tuple(trial.nodes),
        history=tuple(call.to_operation() for call in trial.calls),
        faults=_intervals(trial),
        check_results=(CheckResult(check=test, verdict=verdict_of((error,))),),
    )

    first, *others = (element("p", each, class_="explanation") for each in paragraphs)
    notable = _notable_calls(trial)
    most = notable | set(trial.calls[:CALLS_IN_REPORT])
    explanation = section(
        error,
        first,
        element("ul", *(element("li", _sentence(fault)) for fault in trial.faults), class_="steps"),
        *others,
        _table(_timeline(trial, notable)),
        element("details", element("summary", counted(len(most), "call")), _table(_timeline(trial, most))),
        kind="violation",
    )
    path.write_text(page(recording, title=f"Failed: {test}", explanation=explanation), "utf-8", "backslashreplace")


def _table(rows: Iterator[Row]) -> Markup:
    head = element("tr", element("td"), *(element("th", name) for name in ("time", "caller", "event", "source")))
    lines = []
    for row in rows:
        source = element("span", row.source, style="white-space: nowrap")
        cells = ("?" if row.role == "blamed" else "", row.time, row.caller, row.event, source)
        lines.append(element("tr", *(element("td", cell) for cell in cells), class_=row.role or None))
    return element("table", element("thead", head), element("tbody", *lines), class_="example")


# --- faults -----------------------------------------------------------------------------------------------------------


def _intervals(trial: Trial) -> tuple[FaultInterval, ...]:
    of_workers = [
        FaultInterval(
            what=strike.kind,
            nodes=(strike.worker.replace("worker ", "w"),),
            began=fault.began,
            ended=fault.ended,
            detail=strike.beginning,
        )
        for fault in trial.faults
        if (strike := fault.strike)
    ]
    return tuple(sorted([*intervals_of(_events(trial)), *of_workers], key=lambda interval: interval.began))


def _sentence(fault: InjectedFault) -> str:
    what = fault.strike.beginning if fault.strike else ", and ".join(dict.fromkeys(map(_in_words, fault.parts)))
    if fault.ended == fault.began:
        return f"At {fault.began:.3f} s, {what}."
    length = "to the end of the block" if fault.ended is None else f"for {duration(fault.ended - fault.began)}"
    return f"At {fault.began:.3f} s, {what}. This lasts {length}."


def _in_words(fault: Fault) -> str:
    """Like `describe`, with a clause in place of a shell command or the name of a shape."""
    match fault:
        case Crash(nodes=nodes):
            return f"{' and '.join(nodes)} {'is' if len(nodes) == 1 else 'are'} killed"
        case Stop(node=node):
            return f"{node} shuts down"
        case Pause(node=node):
            return f"{node} is paused"
        case Resume(node=node):
            return f"{node} continues"
        case Heal():
            return "all faults end"
        case Partition(links=links) if all((to, sender) not in links for sender, to in links):
            senders, receivers = (" and ".join(sorted(set(nodes))) for nodes in zip(*links, strict=True))
            return f"messages from {senders} do not reach {receivers}"
        case Mend(partition=partition):
            return f"a cut ends ({_in_words(partition).removeprefix('the network is cut: ')})"
        case Restart(nodes=nodes):
            return f"{' and '.join(nodes)} {'starts' if len(nodes) == 1 else 'start'} again"
        case Weather(network=network, links=links):
            ends = " and ".join(sorted({"-".join(sorted(link)) for link in links}))
            return f"messages {f'on {ends}' if ends else 'between nodes'} are {_conditions(network)}"
        case ClientWeather(network=network, nodes=nodes):
            return f"messages between clients and {' and '.join(nodes) or 'nodes'} are {_conditions(network)}"
    return describe(fault)


def _conditions(network: NetworkFaults) -> str:
    longest_us = max(network.delay_us_max, network.slow_us_max if network.slow_per_mille else 0)
    effects = {
        f"delayed by up to {duration(longest_us / SECOND)}": longest_us > NetworkFaults().delay_us_max,
        f"lost ({network.loss_per_mille / 10:g} %)": network.loss_per_mille,
        "reordered": not network.in_order,
        "repeated": network.repeat_per_mille,
        "damaged": network.corrupt_per_mille,
        "interrupted by broken connections": network.reset_per_mille,
        f"limited to {network.bytes_per_s / 1000:g} kB/s": network.bytes_per_s,
    }
    return ", ".join(effect for effect, is_present in effects.items() if is_present) or "normal again"


def _events(trial: Trial) -> list[ScheduledFault]:
    """Return the schedule without the steps by which the end of a block removes all faults, and without empty cuts."""
    ends = {at for at, fault in trial.schedule if isinstance(fault, Heal)}
    events: list[ScheduledFault] = []
    for at, fault in trial.schedule:
        partition = fault.partition if isinstance(fault, Mend) else fault
        is_empty = isinstance(partition, Partition) and not partition.links
        is_step = at in ends and isinstance(fault, Weather | ClientWeather | Mend)
        if not is_empty and not is_step and (events or not isinstance(fault, Heal)):
            events.append(ScheduledFault(at, fault))
    return events


# --- calls ------------------------------------------------------------------------------------------------------------


def _timeline(trial: Trial, shown: set[Call]) -> Iterator[Row]:
    """Yield faults and calls in the order of time. A call stands where it has ended, because a slow one acts late."""
    strikes = [(fault, fault.strike) for fault in trial.faults if fault.strike]
    recoveries = [(fault.ended, strike.end) for fault, strike in strikes if fault.ended is not None]
    events = [(fault.began, strike.beginning) for fault, strike in strikes]
    events += [(at, _in_words(fault)) for at, fault in _events(trial)]

    # Entries of the same instant keep this order.
    entries = [(at, _fault_row(at, text), True) for at, text in recoveries]
    entries += [(_end_of(call), _call_row(call), call in shown) for call in _by_end(trial.calls)]
    entries += [(at, _fault_row(at, text), True) for at, text in events]
    entries.sort(key=lambda entry: entry[0])

    for is_shown, some in groupby(entries, key=lambda entry: entry[2]):
        rows = [row for _, row, _ in some]
        if is_shown or len(rows) < CALLS_LEFT_OUT_MIN:
            yield from rows
        else:
            yield Row("", "", f"({counted(len(rows), 'other call')})")


def _by_end(calls: Sequence[Call]) -> list[Call]:
    return sorted(calls, key=lambda call: (_end_of(call), call.end_number))


def _fault_row(at: float, text: str) -> Row:
    return Row(f"{at:.3f} s", "", text, role="fault")


def _call_row(call: Call) -> Row:
    caller = f"{call.caller} near {call.near}" if call.near else call.caller
    wait = f" after {duration(_duration_of(call))}" if _duration_of(call) >= SLOW_S else ""
    role = "blamed" if call.is_in_doubt else "beside" if _has_failed(call) or call.is_hanging else ""
    return Row(f"{_end_of(call):.3f} s", caller, f"{call.text} -> {call.result}{wait}", call.source, role)


def _notable_calls(trial: Trial) -> set[Call]:
    """Choose the calls that most likely explain the failure."""
    calls = _by_end(trial.calls)
    if len(calls) <= CALLS_SHOWN:
        return set(calls)

    in_doubt = [call for call in calls if call.is_in_doubt]
    failed = [call for call in calls if _has_failed(call)]
    slow = [call for call in calls if call.outcome is Outcome.OK and _duration_of(call) >= SLOW_S]
    # A write that others have overtaken is the most suspicious. Locks and queues wait without any fault, too.
    slow.sort(key=lambda call: (call.method in ("acquire", "take"), not _overtaking(call, calls), -_duration_of(call)))
    ranks = zip_longest(in_doubt[:EXAMPLES], slow[: 1 if in_doubt else EXAMPLES], failed[:EXAMPLES])
    remarkable = [call for rank in ranks for call in rank if call is not None]

    # The candidates are listed from the most to the least important.
    named = _with_named_keys(calls, trial.assertion)
    chosen = [calls[-1], *[call for call in calls if call.is_hanging][: CALLS_SHOWN // 3]]
    for fault in trial.faults:
        chosen += _around_strike(fault, calls)
    chosen += in_doubt[: CALLS_SHOWN // 3]
    chosen += named[: CALLS_SHOWN // 3]
    chosen += _with_neighbours(calls[-1], calls)
    for call in remarkable:
        chosen += _with_neighbours(call, calls)
        chosen += _overtaking(call, calls)[-1:]
    for fault in trial.faults:
        chosen += islice((call for call in calls if _end_of(call) >= fault.began), 1 if remarkable else EXAMPLES)
    chosen += named
    if not remarkable and not named:
        chosen += calls[-CALLS_SHOWN // 3 :] if trial.faults else calls[: 2 * CALLS_SHOWN // 3]

    shown: set[Call] = set()
    for call in chosen:
        if len(shown) < CALLS_SHOWN:
            shown.update([call, *_transaction_of(call, calls)[-CALLS_SHOWN // 2 :]])
    return shown


def _transaction_of(call: Call, calls: Sequence[Call]) -> list[Call]:
    return [each for each in calls if each.transaction is call.transaction] if call.transaction is not None else []


def _with_named_keys(calls: Sequence[Call], assertion: str) -> list[Call]:
    """Return the calls of the keys that a failure names: its last writes with the reads before them, then the rest."""
    mentioned = {key for call in calls for key in call.keys if key in assertion}
    named = {key for key in mentioned if re.search(rf"(?<![\w:/-]){re.escape(key)}(?![\w/-]|:\w)", assertion)}
    latest_first = [call for call in reversed(calls) if call.keys & named]

    chosen = []
    for write in [call for call in latest_first if not call.is_read][:EXAMPLES]:
        earlier = [call for call in calls[: calls.index(write)] if call.caller == write.caller]
        chosen += [write, *earlier[-1:]]
    return list(dict.fromkeys(chosen + latest_first))


def _around_strike(fault: InjectedFault, calls: Sequence[Call]) -> list[Call]:
    """Return a worker's calls before and after its fault, and writes of others to their keys meanwhile."""
    if fault.strike is None:
        return []
    own = [call for call in calls if call.caller == fault.strike.worker]
    before = [call for call in own if _end_of(call) <= fault.began][-2:]
    after = [call for call in own if _end_of(call) > fault.began][:2]

    keys = {key for call in before + after for key in call.keys}
    meanwhile = [call for call in calls if fault.began < _end_of(call) < (fault.ended or inf)]
    writes = [call for call in meanwhile if call.keys & keys and not call.is_read]
    rivals = [call for call in writes if after and call.keys & after[0].keys] or writes
    return [*before, *after, *writes[:1], *rivals[:1], *rivals[-1:]]


def _with_neighbours(call: Call, calls: Sequence[Call]) -> list[Call]:
    """Return a call with the previous and the next one of its caller; a failed release with the work under its lock."""
    own = [each for each in calls if each.caller == call.caller]
    place = own.index(call)
    before = EXAMPLES if call.method == "release" and _has_failed(call) else 1
    return own[max(0, place - before) : place + 2]


def _overtaking(call: Call, calls: Sequence[Call]) -> list[Call]:
    """Return the calls from the same line of source that have begun and ended while this one waited."""
    alike = (each for each in calls if each.source == call.source)
    return [each for each in alike if call.began < each.began and _end_of(each) < _end_of(call)]


def _has_failed(call: Call) -> bool:
    return call.outcome is Outcome.FAILED and not call.is_refused


def _end_of(call: Call) -> float:
    return call.began if call.ended is None else call.ended


def _duration_of(call: Call) -> float:
    return _end_of(call) - call.began
