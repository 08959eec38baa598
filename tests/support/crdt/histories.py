"""Enumerates the histories of one key on three replicas, and compares what readers find with a rule.

Operation n happens at time 10 n, at any replica, which has received any causally closed set of the earlier ones. Its
deadline may lie between any two later operations, or after all. Each such set is a *view*. The record of a view is
computed with each of its operations that can arrive last, so by induction all orders of delivery are covered.
"""

from collections import Counter
from dataclasses import dataclass, field
from functools import reduce
from math import inf
from types import SimpleNamespace

from msgspec.structs import replace

from kvstore.clocks import causality, encoding
from kvstore.clocks.causality import EMPTY_VERSIONS, Sibling
from kvstore.data_model.commands import Kind
from kvstore.replication.leaderless import writes as leaderless_writes
from kvstore.replication.leaderless.earlier_updates import EarlierUpdates
from kvstore.replication.leaderless.effects import WriteRequested
from kvstore.replication.leaderless.settings import LeaderlessSettings
from kvstore.replication.multileader import writes as multileader_writes
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.conflict_policies import CRDT, SIBLINGS
from kvstore.replication.multileader.settings import MultileaderSettings
from kvstore.replication.write_rules import Proposal

ACTORS = (3, 5, 7)
NOTHING = frozenset()


@dataclass(eq=False, repr=False)
class Operation:
    number: int
    actor: int
    past: frozenset
    """The view of its replica."""
    kind: str
    deadline: float = inf
    context: frozenset = NOTHING
    """The view that its client has read."""
    spared: frozenset = NOTHING
    """The values in `context` that it leaves."""
    stable: frozenset = NOTHING
    """A view that all replicas have received before it."""
    message: object = None
    time: int = field(init=False)

    def __post_init__(self):
        self.time = 10 * self.number

    @property
    def ttl_ms(self):
        return 0 if self.deadline == inf else self.deadline - self.time

    def __repr__(self):
        views = {name: numbers_of(getattr(self, name)) for name in ("past", "context", "stable")}
        return f"\n{self.number}: {self.kind} at {self.actor} until {self.deadline} {views}"


def numbers_of(view):
    return sorted(each.number for each in view)


def vector_of(view):
    return dict(sorted((each.actor, each.number) for each in view))


def _arguments(known, operation, command):
    context = encoding.decode_context(command.context) if command.context else {}
    value = None if command.kind == Kind.DELETE else command.value
    sibling = Sibling(operation.actor, operation.number, operation.time, value, expires=command.expiry(operation.time))
    return Proposal(command, context, known), sibling, operation.time


class Leaderless:
    """Replicas send each other their records. Without a merge function, the values are CRDTs."""

    def __init__(self, merger=None):
        self.settings = LeaderlessSettings(write_quorum=1, merges=merger is None, merger=merger)

    def execute(self, known, operation, command, final_until=0):
        request = WriteRequested(0, 0, [command], 1, 0, final_until={command.key: final_until})
        replica = SimpleNamespace(
            settings=self.settings, written_peers=["peer"], earlier_updates=EarlierUpdates(), twins=None
        )
        return leaderless_writes._resolve(replica, request, *_arguments(known, operation, command)).after

    def deliver(self, known, message):
        return causality.merged(known, message)

    def transfer(self, known, view, other, other_view):
        return causality.merged(known, other)


class Multileader:
    """Replicas send each other their changes, or their records in a state transfer."""

    def __init__(self, merger=None):
        self.settings = MultileaderSettings(policy=SIBLINGS if merger else CRDT, merger=merger)

    def execute(self, known, operation, command):
        replica = SimpleNamespace(settings=self.settings, vector=vector_of(operation.past), links=["peer"], twins=None)
        write = multileader_writes._resolve(replica, *_arguments(known, operation, command))
        removal = replace(write.sibling, value=None, client=0)
        removals = [Change(command.key, removal, {-actor: counter}) for actor, counter in write.removed]
        return [*removals, Change(command.key, write.sibling, write.replaces, write.renewed)]

    def deliver(self, known, message):
        return reduce(self.settings.policy.after, message, known)

    def transfer(self, known, view, other, other_view):
        return self.settings.policy.merged(known, vector_of(view), other, vector_of(other_view))


class Histories:
    """A subclass has the operations and the rule.

    choices(history, past, records)   yields the fields of each possible next operation
    execute(operation, records)       returns its message
    deadlines(view)                   the rule: {number of a write that no delete has seen: its deadline}
    read(record, time)                the product: the numbers that a reader finds, and the expiry that it gets
    """

    def __init__(self, mode, length):
        self.mode = mode
        self.length = length
        self.counts = Counter()

    def later_times(self, history):
        return range(10 * len(history) + 15, 10 * self.length + 6, 10)

    def check(self, rng=None, *, of_shared_key=False):
        """Check all histories or, with a random generator, one.

        `of_shared_key`: only those whose first operation has no ttl, and reaches all replicas before the second.
        """
        self._rng = rng
        history = [Operation(1, ACTORS[0], NOTHING, "add")] if of_shared_key else []
        records = {NOTHING: EMPTY_VERSIONS}
        records = self._check(history, records) if history else records
        self._continue(history, dict.fromkeys(ACTORS, frozenset(history)), records)
        return self.counts

    def _continue(self, history, views, records):
        rng = self._rng
        # Replicas that have not written yet are interchangeable.
        actors = ACTORS[: len({each.actor for each in history}) + 1]
        places = [(actor, past) for actor in actors for past in records if past >= views[actor]]

        for actor, past in [rng.choice(places)] if rng else places:
            choices = list(self.choices(history, past, records))
            for choice in [_draw(rng, choices)] if rng else choices:
                operation = Operation(len(history) + 1, actor, past, **choice)
                longer = [*history, operation]
                after = self._check(longer, records)
                if len(longer) < self.length:
                    received = {each: view | operation.stable for each, view in views.items()}
                    self._continue(longer, received | {actor: past | {operation}}, after)

    def _check(self, history, before):
        """Check all views with the last operation, and return the records of all views."""
        operation = history[-1]
        operation.message = self.execute(operation, before)
        own = operation.past | {operation}
        self.counts["histories"] += 1

        records = dict(before)
        for earlier in sorted((view for view in before if view >= operation.past), key=len):
            view = earlier | {operation}
            lasts = view.difference(*(each.past for each in view))
            results = [self.mode.deliver(records[view - {last}], last.message) for last in lasts]
            records[view] = results[0]
            if view != own:
                results.append(self.mode.transfer(records[own], own, records[earlier], earlier))
            assert results.count(results[0]) == len(results), f"{numbers_of(view)} diverges: {history}"

            # A smaller view is a shorter history, which an exhaustive search checks anyway.
            if self._rng or len(view) == len(history):
                self._check_reads(history, view, encoding.encode(results[0]))
        return records

    def _check_reads(self, history, view, record):
        deadlines = self.deadlines(view)
        now = history[-1].time
        for time in {now, *(each.deadline for each in view if now < each.deadline < inf)}:
            alive = {number: deadline for number, deadline in deadlines.items() if deadline > time}
            expected = (set(alive), min(alive.values(), default=inf))
            found = self.read(record, time)
            assert found == expected, f"{numbers_of(view)} at {time} has {found}, not {expected}: {history}"
            self.counts["reads"] += 1


def _draw(rng, choices):
    kind = rng.choice(sorted({each["kind"] for each in choices}))
    of_kind = [each for each in choices if each["kind"] == kind]
    return rng.choice(rng.choice((of_kind, of_kind[:3])))  # early deadlines come first, and matter most
