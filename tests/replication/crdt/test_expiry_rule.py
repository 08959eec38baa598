"""The rule of docs/reference/expiry.md, against the code that writes, merges and reads, in all short histories."""

from math import inf
from random import Random

import pytest

from kvstore.clocks import encoding
from kvstore.clocks.causality import Sibling
from kvstore.clocks.encoding import encode_context
from kvstore.crdt import updates
from kvstore.crdt.merge_functions.functions import lines
from kvstore.crdt.merge_functions.merger import Merger
from kvstore.crdt.state import merge_states, value_of
from kvstore.crdt.updates import Type, Update, Verb
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.crdt import causal_records
from kvstore.replication.leaderless import crdt_updates
from kvstore.replication.multileader.change_sets import Change
from kvstore.replication.multileader.expired_crdts import removal_of
from tests.support.crdt.histories import Histories, Leaderless, Multileader, vector_of
from tests.support.seeds import heavy_after


def of_kind(view, kind):
    return sorted((each for each in view if each.kind == kind), key=lambda each: each.time)


def undeleted(view):
    return of_kind(view.difference(*(each.context - each.spared for each in view)), "add")


class Calls(Histories):
    """Additions with and without a ttl, `expire`, `persist`, and deletes with the context of any earlier read."""

    def alive(self, view, time):
        return {number: deadline for number, deadline in self.deadlines(view).items() if deadline > time}

    def choices(self, history, past, records):
        exists = self.alive(past, 10 * len(history) + 10)
        for deadline in (inf, *self.later_times(history)):
            if deadline == inf or not exists:
                yield {"kind": "add", "deadline": deadline}
            if exists:
                yield {"kind": "expire", "deadline": deadline}

        present = undeleted(past)
        by_effect = {view.intersection(present): view for view in records if view <= past}
        yield from ({"kind": "delete", "context": view} for seen, view in by_effect.items() if seen)

    def command_of(self, operation, records):
        if operation.kind == "add":
            kind, value = self.addition(operation.number)
            return Command(0, kind, b"k", value, ttl_ms=operation.ttl_ms)
        if operation.kind == "expire":
            return Command(0, Kind.EDIT, b"k", edits.encode(edits.Expire(operation.ttl_ms)))
        return Command(0, Kind.DELETE, b"k", context=encode_context(records[operation.context].context))

    def execute(self, operation, records):
        return self.mode.execute(records[operation.past], operation, self.command_of(operation, records))


class Values(Calls):
    """Puts without a context, whose values a merge function combines."""

    def __init__(self, mode, length):
        super().__init__(mode(Merger(lines)), length)

    def addition(self, number):
        return Kind.PUT, bytes([number])

    def execute(self, operation, records):
        operation.found = self.alive(operation.past, operation.time)

        # A replica keeps a value that it hides, if the context may cover it only for the sake of a later write.
        hidden = self.deadlines(operation.past).keys() - operation.found
        counters = records[operation.context].context
        covered = (each for each in operation.context if each.number < counters.get(each.actor, 0))
        operation.spared = frozenset(each for each in covered if each.number in hidden)

        if operation.kind == "expire" and operation.deadline == inf:  # `persist` writes only what expires
            operation.found = {number for number, deadline in operation.found.items() if deadline < inf}
        return super().execute(operation, records)

    def choices(self, history, past, records):
        expires = min(self.alive(past, 10 * len(history) + 10).values(), default=inf) < inf
        persist = {"kind": "expire", "deadline": inf}
        return (each for each in super().choices(history, past, records) if expires or each != persist)

    def deadlines(self, view):
        """A value has the deadline of the newest call that has found it."""
        deadlines = {each.number: each.deadline for each in undeleted(view)}
        for call in of_kind(view, "expire"):
            deadlines |= dict.fromkeys(deadlines.keys() & call.found, call.deadline)
        return deadlines

    def read(self, record, time):
        found = [each for each in encoding.decode(encoding.visible_at(record, time)).siblings if each.value]
        return {each.value[0] for each in found}, min((each.expires or inf for each in found), default=inf)


class Crdts(Calls):
    """The rule has no removal of expired content, so the product's must never show."""

    def __init__(self, mode, length):
        super().__init__(mode(), length)

    def calls_in(self, view):
        return of_kind(view.difference(*(each.clears for each in view)), "expire")

    def counting(self, calls):
        """The newest call counts. So does one whose deadline had passed before the key was created again."""
        return [one for nth, one in enumerate(calls) if all(one.deadline <= each.created for each in calls[nth + 1 :])]

    def deadlines(self, view):
        calls = self.calls_in(view)
        counting = self.counting(calls)
        last_of_run = {each.run: each for each in of_kind(view, "add")}
        return {each.number: self.deadline_of(each, last_of_run[each.run], calls, counting) for each in undeleted(view)}

    def deadline_of(self, update, last, calls, counting):
        """A call applies to the updates before its deadline. One that it has not seen is as old as its run's last."""
        for call in counting:
            if update in call.past or last.time < call.deadline:
                return call.deadline if any(each.created < last.inherited for each in calls) else last.inherited
            calls = calls[calls.index(call) + 1 :]
        return last.inherited

    def describe(self, operation):
        """Note what the rule needs to know of the key as the operation has found it."""
        past, now = operation.past, operation.time
        deadlines = self.deadlines(past)
        found = [each for each in undeleted(past) if deadlines[each.number] > now]
        calls = self.calls_in(past)
        passed = [each for each in self.counting(calls) if each.deadline <= now]
        pending = calls[calls.index(passed[-1]) + 1 :] if passed else calls

        # A key that is empty has no deadline.
        operation.clears = pending if operation.context.issuperset(found) else ()

        own = [each for each in undeleted(past) if each.actor == operation.actor]
        operation.run = own[-1].run if own and own[-1] in found else operation
        operation.inherited = max((deadlines[each.number] for each in found), default=operation.deadline)

        oldest = min([now, *(each.run.time for each in found), *(each.created for each in pending)])
        ends = [*deadlines.values(), *(each.deadline for each in passed)]
        operation.created = max([oldest, *(each for each in ends if each <= now)])

    def choices(self, history, past, records):
        yield from super().choices(history, past, records)

        # A replica that has all writes removes expired content, as soon as the product allows it.
        now = 10 * len(history) + 10
        if len(past) == len(history) and 1 < (causal_records.hides_from(records[past]) or 0) <= now:
            enough = [view for view in records if self.may_remove(records, past, view, now)]
            kind = "add" if isinstance(self.mode, Leaderless) else "remove expired"
            yield from ({"kind": kind, "stable": one} for one in enough if not any(each < one for each in enough))

    def may_remove(self, records, past, stable, now):
        if isinstance(self.mode, Leaderless):
            return stable and crdt_updates.is_final(records[past], now, [records[stable].context])
        return stable and removal_of(records[past], (1, 1), now, now, vector_of(stable))

    def execute(self, operation, records):
        self.describe(operation)
        self.check_rule_itself(operation)
        if not operation.stable:
            return super().execute(operation, records)

        known, dot, now = records[operation.past], (operation.actor, operation.number), operation.time
        if operation.kind == "add":
            return self.mode.execute(known, operation, self.command_of(operation, records), final_until=now)
        return [Change(b"k", Sibling(*dot, now, removal_of(known, dot, now, now, vector_of(operation.stable))))]

    def check_rule_itself(self, operation):
        """At its own replica, each operation does what it does in Redis."""
        before = self.alive(operation.past, operation.time)
        after = self.alive(operation.past | {operation}, operation.time)
        if operation.kind == "expire":
            assert after == dict.fromkeys(before, operation.deadline), (operation.past, operation)
        elif operation.kind == "add":
            assert after.keys() == {*before, operation.number}, (operation.past, operation)
            assert after[operation.number] == max(before.values(), default=operation.deadline)
        else:
            deleted = {each.number for each in operation.context}
            assert after == {number: before[number] for number in before.keys() - deleted}, (operation.past, operation)

    def read(self, record, time):
        visible = encoding.decode(causal_records.visible_at(record, time))
        value = value_of(merge_states(visible))
        return (set(), inf) if value is None else (self.numbers_in(value), visible.siblings[0].expires or inf)


class Sets(Crdts):
    def addition(self, number):
        return Kind.UPDATE, updates.encode(Update(Type.SET, Verb.ADD, (number,)))

    def numbers_in(self, value):
        return value


class Counters(Crdts):
    """Each addition has two bits, so that one which counts twice is not taken for another."""

    def addition(self, number):
        return Kind.EDIT, edits.encode(edits.Increment(4**number))

    def numbers_in(self, value):
        assert value > 0
        return {bit / 2 for bit in range(value.bit_length()) if value >> bit & 1}


in_both_modes = pytest.mark.parametrize("mode", [Leaderless, Multileader])
of_all_types = pytest.mark.parametrize("histories", [Counters, Sets, Values])


@in_both_modes
@of_all_types
@pytest.mark.parametrize("length", heavy_after(1, [3, 4, 5]))
@pytest.mark.detects("earlier-updates-expire")
@pytest.mark.detects("expired-content-is-hidden")
@pytest.mark.detects("counter-parts-expire")
@pytest.mark.timeout(3600)
def test_all_short_histories_follow_the_rule(mode, histories, length):
    counts = histories(mode, length).check(of_shared_key=length == 5)
    print(dict(counts))
    assert counts["histories"] > 900


class LateRenewals(Sets):
    """A key expires and is created again, its expired content is removed, and any replica renews it."""

    def choices(self, history, past, records):
        wanted = {1: ("expire", 25), 2: ("add", inf), 4: ("expire", inf)}.get(len(history))
        for each in super().choices(history, past, records):
            if (each["kind"], each.get("deadline")) == wanted or ("stable" in each and not wanted):
                yield each


@in_both_modes
@pytest.mark.detects("hidden-content-waits")
def test_expired_content_stays_while_a_replica_can_renew_it(mode):
    assert LateRenewals(mode, 5).check(of_shared_key=True)["histories"] > 50


@in_both_modes
@of_all_types
@pytest.mark.parametrize("seed", heavy_after(1, range(20)))
def test_random_longer_histories_follow_the_rule(mode, histories, seed):
    rng = Random(seed)
    for number in range(100):
        histories(mode, 8).check(rng, of_shared_key=number % 2)
