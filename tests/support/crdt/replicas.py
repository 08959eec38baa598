"""Three replicas of one CRDT that update, delete and merge at random, and a reference model of the value.

The model keeps every event and the events that its author had seen. It does not use dots.
"""

from dataclasses import dataclass, field
from itertools import count
from typing import Any

from hypothesis import strategies as st

from kvstore.crdt.state import EMPTY_STATE, State, applied, emptied, merged
from kvstore.crdt.updates import Type, Update, Verb

REPLICAS = 3
TYPES = {  # what lies where: the types do not change here
    (): Type.MAP,
    ("tags",): Type.SET,
    ("name",): Type.REGISTER,
    ("names",): Type.MULTI_REGISTER,
    ("on",): Type.FLAG,
    ("more",): Type.MAP,
    ("more", "tags"): Type.SET,
    ("more", "on"): Type.FLAG,
}
WITHOUT_DELETES = {("count",): Type.COUNTER, ("best",): Type.MAXIMUM, ("worst",): Type.MINIMUM}


@dataclass(frozen=True)
class UpdateEvent:
    """An update or a delete (None), and the events its author had seen."""

    number: int
    update: Update | None
    seen: frozenset["UpdateEvent"]


@dataclass
class CrdtReplicas:
    states: list[State] = field(default_factory=lambda: [EMPTY_STATE] * REPLICAS)
    events: list[frozenset[UpdateEvent]] = field(default_factory=lambda: [frozenset()] * REPLICAS)
    numbers: "count[int]" = field(default_factory=lambda: count(1))

    def update(self, at: int, update: Update | None) -> None:
        number = next(self.numbers)
        dot, state = (at + 1, number), self.states[at]
        self.states[at] = emptied(state, dot) if update is None else applied(state, update, dot, number)
        self.events[at] |= {UpdateEvent(number, update, self.events[at])}

    def merge(self, at: int, other: int) -> None:
        self.states[at] = merged(self.states[at], self.states[other])
        self.events[at] |= self.events[other]


@st.composite
def updates(draw: st.DrawFn, types: dict[tuple[str, ...], Type] = TYPES) -> Update:
    path = draw(st.sampled_from(sorted(types)))
    kind = types[path]
    match kind:
        case Type.SET:
            verb = draw(st.sampled_from((Verb.ADD, Verb.REMOVE)))
            return Update(
                kind, verb, tuple(draw(st.lists(st.sampled_from((1, "a", b"a")), min_size=1, max_size=2))), path
            )
        case Type.MAP:
            names = sorted({below[len(path)] for below in types if below[: len(path)] == path and below != path})
            return Update(kind, Verb.REMOVE, (draw(st.sampled_from(names)),), path)
        case Type.FLAG:
            return Update(kind, draw(st.sampled_from((Verb.ASSIGN, Verb.REMOVE))), (), path)
        case Type.COUNTER:
            return Update(kind, Verb.ADD, (draw(st.integers(-9, 9)),), path)
    return Update(kind, Verb.ASSIGN, (draw(st.integers(0, 5)),), path)


@st.composite
def replicas(draw: st.DrawFn, types: dict[tuple[str, ...], Type] = TYPES) -> CrdtReplicas:
    """After some updates, deletes (unless the types do without) and merges."""
    made = CrdtReplicas()
    one = st.integers(0, REPLICAS - 1)
    for _ in range(draw(st.integers(0, 14))):
        match draw(st.sampled_from("uuummd" if types is TYPES else "uuumm")):
            case "u":
                made.update(draw(one), draw(updates(types)))
            case "d":
                made.update(draw(one), None)
            case _:
                made.merge(draw(one), draw(one))
    return made


def removes(later: UpdateEvent, earlier: UpdateEvent, element: Any) -> bool:
    """Whether `later`, which has seen `earlier`, removed what that put under its path (in a set: this element)."""
    if later.update is None:
        return True
    removal, added = later.update, earlier.update
    assert added is not None
    if removal.verb == Verb.REMOVE and removal.type == Type.MAP:
        depth = len(removal.path)
        return added.path[:depth] == removal.path and added.path[depth : depth + 1] == removal.arguments
    if removal.path != added.path:
        return False
    if removal.type == Type.SET:
        return removal.verb == Verb.REMOVE and element in removal.arguments
    return removal.verb == Verb.REMOVE or removal.type in (Type.REGISTER, Type.MULTI_REGISTER)


def replay_events(events: frozenset[UpdateEvent]) -> dict[tuple[str, ...], Any]:
    """Return the expected value by path: everything that no later event that had seen it removed."""
    found: dict[tuple[str, ...], Any] = {}
    for event in sorted(events, key=lambda each: each.number):
        update = event.update
        if update is None or update.verb == Verb.REMOVE:
            continue
        for element in update.arguments or (True,):
            if not any(event in later.seen and removes(later, event, element) for later in events):
                found.setdefault(update.path, []).append(element)
    return {path: _summed(TYPES[path], values) for path, values in found.items()}


def _summed(kind: Type, values: list[Any]) -> Any:
    match kind:
        case Type.SET:
            return frozenset(values)
        case Type.MULTI_REGISTER:
            return list(dict.fromkeys(values))
    return values[-1]


def flat(value: Any, path: tuple[str, ...] = ()) -> dict[tuple[str, ...], Any]:
    """The value of a map by paths."""
    if not isinstance(value, dict):
        return {path: value} if value is not None else {}
    return {below: each for name, held in value.items() for below, each in flat(held, (*path, name)).items()}
