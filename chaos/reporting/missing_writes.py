"""Explains the most common violation of the modes leaderless and multileader: a read lacks a write.

The operations are those of `chaos.models.causal_register` and `chaos.models.crdt`.
"""

from collections.abc import Sequence

from chaos.history import Operation, Outcome
from chaos.reporting.examples import Example
from chaos.reporting.formatting import client_of, format_value, receipt_fact
from kvstore.clocks.vector_clocks import VectorClock

_SIBLINGS_MAX = 2
_MISSING = (" misses a write ", ": lost: ", " is missing, ")
"""The words of the checkers for a missing write."""


def explain_missing_write(finding: str, named: Sequence[Operation], history: Sequence[Operation]) -> Example | None:
    """Return the example for a finding about a missing write; None for other findings."""
    write = next((operation for operation in named if _value_of(operation) is not None), None)
    if write is None or not any(words in finding for words in _MISSING):
        return None

    of_key = [operation for operation in history if operation.key == write.key]
    reads = [each for each in of_key if each.kind in ("read", "scan") and each.outcome is Outcome.OK]
    named_read = next((operation for operation in named if operation in reads), None)
    read = named_read or _first_read_after_loss(write, reads)
    if read is None:
        return None

    value = _value_of(write)
    earlier = [each for each in reads if _ended_before(each, read) and value in _values_in(each)]
    siblings = [each for each in of_key if each.kind == "write" and _value_of(each) in _values_in(read)]
    siblings = siblings[-_SIBLINGS_MAX:]

    missing = f"A later read by {client_of(read)} does not return it."
    if read.is_final:
        missing = "The final read, after all faults were healed, does not return it."
    elif named_read is None:
        missing = f"A later read by {client_of(read)} does not return it, and it never comes back."
    sentences = [
        _what_was_written(write, read, earlier[-1] if earlier else None),
        missing,
        *_why_it_must_stay(write, siblings),
        *_what_clocks_show(write, read),
    ]
    return Example(sentences, blamed=[read], context=[write, *earlier[-1:], *siblings])


def clock_of(operation: Operation) -> VectorClock | None:
    """Return the vector clock that an operation returned, if it was recorded."""
    entries = receipt_fact(operation, "clock")
    return VectorClock(dict(entries)) if isinstance(entries, tuple) else None


def _what_was_written(write: Operation, read: Operation, earlier: Operation | None) -> str:
    value = format_value(_value_of(write))
    key = format_value(write.key)
    action = f"added {value} to the set {key}" if write.kind == "include" else f"wrote {value} to key {key}"

    facts = []
    if write.known_outcome is Outcome.OK and _ended_before(write, read):
        facts.append("the write was acknowledged")
    if earlier is not None:
        facts.append(f"{client_of(earlier)} read it")
    *first, last = [f"{client_of(write)} {action}", *facts]
    return f"{', '.join(first)}, and {last}." if first else f"{last}."


def _why_it_must_stay(write: Operation, siblings: Sequence[Operation]) -> list[str]:
    if write.kind == "include":
        return ["No client had removed it."]
    if not siblings:
        return []
    values = " and ".join(format_value(_value_of(each)) for each in siblings)
    writers = "writer" if len(siblings) == 1 else "writers"
    missing = format_value(_value_of(write))
    return [f"That read has {values}, whose {writers} had not seen {missing} and could not replace it."]


def _what_clocks_show(write: Operation, read: Operation) -> list[str]:
    if clock_of(write) is None or clock_of(read) is None:
        return []
    if _covers(read, write):
        return ["The read's vector clock covers the write, so a replica had received the value and dropped it."]
    return ["The read's vector clock does not cover the write, so the replicas that answered have no trace of it."]


def _first_read_after_loss(write: Operation, reads: Sequence[Operation]) -> Operation | None:
    """Return the first read that proves a loss, or else the final read."""
    value = _value_of(write)
    last_seen = max((index for index, read in enumerate(reads) if value in _values_in(read)), default=-1)
    later = [read for read in reads[last_seen + 1 :] if _ended_before(write, read)]
    # Another read may just have asked a replica that the write had not reached yet.
    proofs = [read for read in later if read.is_final or _covers(read, write)]
    return proofs[0] if proofs else None


def _covers(read: Operation, write: Operation) -> bool:
    read_clock = clock_of(read)
    write_clock = clock_of(write)
    return read_clock is not None and write_clock is not None and read_clock.descends_from(write_clock)


def _ended_before(first: Operation, second: Operation) -> bool:
    return first.returned_at is not None and first.returned_at < second.invoked_at


def _value_of(operation: Operation) -> str | None:
    """Return the value of a write, or the element of an addition to a set."""
    match operation.kind, operation.input:
        case "write" | "include", (str(value), _, _, *_):
            return value
    return None


def _values_in(read: Operation) -> list[object]:
    """Return the values of a read's siblings, or the elements of its set."""
    found = read.output if isinstance(read.output, tuple) else ()
    return [each[0] if isinstance(each, tuple) and each else each for each in found]
