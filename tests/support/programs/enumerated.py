"""The short programs, of which all are run. Each function yields one family of them for a kind of keyspace."""

from dataclasses import replace
from itertools import combinations_with_replacement, permutations, product

from tests.support.programs.grammar import (
    ENDINGS,
    FORMS,
    KEYS,
    SOON,
    Call,
    Event,
    Program,
    Transaction,
    calls_in_transactions,
    container_of,
    isolated_client,
    levels_of,
    plain_calls,
    reads_in_transactions,
    strategies_of,
)


def in_turn(*parts):
    return (parts,)


def at_once(*parts):
    return tuple((part,) for part in parts)


def _program(state, *steps, style="tasks"):
    has_mapping = "mapping:" in repr(steps)  # only the synchronous client has it
    return Program("threads" if has_mapping else style, (state, "present"), steps)


def _transaction(kind, number, *calls, **options):
    return Transaction(number, (in_turn(*calls),), **{"level": levels_of(kind)[0], **options})


def _each_call(kind, number, **options):
    return [
        Call(number, name, via=via, **options) for via in ("plain", "session") for name in plain_calls(kind, via=via)
    ]


def _write_for(kind, call, number, **options):
    """Return a call that changes what the given one uses."""
    if container := container_of(call.name):
        return Call(number, f"{container}:add", **options)
    return Call(number, "increment" if kind.conflicts == "crdt" else "update", **options)


def _pairs_of(names):
    return [pair for pair in combinations_with_replacement(names, 2) if container_of(pair[0]) == container_of(pair[1])]


# ── plain calls ──────────────────────────────────────────────────────────────────────────────────────────────────────


def single_calls(kind, states):
    """Each call in each state of its key: by both kinds of client, with a ttl and without, and in a transaction."""
    for state, name in product(states, dict.fromkeys(plain_calls(kind) + calls_in_transactions(kind))):
        if (state, name) == ("zero", "append"):
            continue  # 07 is no JSON
        with_ttl = Call(10, name, hours=1, choice=2)
        without_ttl = Call(10, name, choice=1)

        if name in plain_calls(kind):
            yield _program(state, in_turn(with_ttl))
            yield _program(state, in_turn(without_ttl), style="threads")
        if name in calls_in_transactions(kind):
            yield _program(state, in_turn(_transaction(kind, 11, with_ttl)), style="threads")
            yield _program(state, in_turn(_transaction(kind, 11, without_ttl)))


def pairs_of_calls(kind, state, client):
    """Each pair of concurrent calls on one key, of which the second is made by `client`."""
    for one, other in _pairs_of(plain_calls(kind, is_alone=False)):
        yield _program(state, at_once(Call(10, one), Call(11, other, hours=1, client=client)))


def calls_around_an_expiry(kind):
    """Each call before its key expires, and afterwards with a record from before."""
    for name in plain_calls(kind):
        yield _program("expiring soon", in_turn(Call(10, name)), Event.TIME_PASSES, in_turn())
        yield _program("expiring soon", in_turn(), Event.TIME_PASSES, in_turn(Call(10, name, hours=1)))
        yield _program("missing", in_turn(Call(10, name, hours=SOON)), Event.TIME_PASSES, in_turn())


def calls_after_a_distant_write(kind):
    """Each call follows a write that has not reached its zone yet. The write is another client's, or its session's."""
    for call, state in product(_each_call(kind, 11, hours=1, client="second"), ("missing", "present")):
        for via in dict.fromkeys(("plain", call.via)):
            yield _program(state, in_turn(_write_for(kind, call, 10, via=via), call))


def calls_at_a_stale_replica(kind):
    """Each call goes to a replica that has missed a renewal or a write, and finds the former value expired."""
    for call in _each_call(kind, 11, client="second"):
        for missed in (Call(10, "persist"), _write_for(kind, call, 10)):
            absence = (Event.REPLICA_LEAVES, in_turn(missed), Event.TIME_PASSES, Event.STALE_REPLICA_SERVES)
            yield _program("expiring soon", *absence, in_turn(call), Event.REPLICA_CATCHES_UP)


def updates_of_a_busy_key():
    """The client that is far from the leader loses each attempt, until it locks the key."""
    for name, (client, rival) in product(("update", "update:keep_ttl"), permutations(("first", "second"))):
        increments = in_turn(*(Call(number, "increment", pause_ms=60, client=rival) for number in range(11, 51)))
        yield _program("expiring", in_turn(Call(10, name, hours=1, client=client)) + increments)


# ── transactions ─────────────────────────────────────────────────────────────────────────────────────────────────────


def pairs_in_one_transaction(kind):
    for one, other in _pairs_of(calls_in_transactions(kind)):
        step = at_once(Call(10, one, hours=1), Call(11, other))
        yield _program("present", in_turn(Transaction(12, (step,), levels_of(kind)[0])))


def pairs_of_transactions(kind):
    """Two transactions make each pair of calls on one key."""
    for (one, other), state in product(_pairs_of(calls_in_transactions(kind)), ("missing", "present")):
        first = _transaction(kind, 12, Call(10, one))
        second = _transaction(kind, 13, Call(11, other), client=isolated_client(kind))
        yield _program(state, at_once(first, second))


def _isolations(kind):
    return [{"level": level, "strategy": strategy} for level in levels_of(kind) for strategy in strategies_of(kind)]


def _transfer(kind):
    name = calls_in_transactions(kind)[0]
    return Call(10, name, KEYS[0]), Call(11, name, KEYS[1])


def write_skews(kind):
    """Each of two transactions reads the key that the other one writes."""
    for read, state, options in product(reads_in_transactions(kind), ("missing", "present"), _isolations(kind)):
        one, other = Call(10, read, KEYS[0]), Call(11, read, KEYS[1])
        first = _transaction(kind, 14, one, _write_for(kind, one, 12, key=one.other, pause_ms=10), **options)
        second = _transaction(kind, 15, other, _write_for(kind, other, 13, key=other.other, pause_ms=20), **options)
        yield _program(state, at_once(first, second))


def audits(kind):
    """A transaction reads one key before an older one changes both, and the other key afterwards."""
    debit, credit = _transfer(kind)
    for read, ending, options in product(reads_in_transactions(kind), ("return", "raise"), _isolations(kind)):
        writer = _transaction(kind, 14, debit, replace(credit, pause_ms=20), **options)
        reads = Call(12, read, credit.key, pause_ms=10), Call(13, read, debit.key, pause_ms=60)
        yield _program("present", at_once(writer, _transaction(kind, 15, *reads, ending=ending, **options)))


def calls_beside_a_transaction(kind):
    """With a leader, a transaction is also isolated from plain calls. They begin at each of its stages."""
    for name, strategy, ms in product(plain_calls(kind), strategies_of(kind), range(0, 8, 2)):
        transaction = _transaction(kind, 12, *_transfer(kind), strategy=strategy)
        yield _program("missing", at_once(transaction, Call(13, name, pause_ms=ms, client="second")))


def endings_of_transactions(kind):
    """Each way to end each form of transaction, also after a joined function has tried to end it."""
    debit, credit = _transfer(kind)
    commit, rollback = (Call(12, name, via="joined") for name in ("commit", "rollback"))
    bodies = [(debit, credit), (debit, commit, credit), (debit, rollback, credit), (debit, rollback)]
    for body, form, ending, style in product(bodies, FORMS, ENDINGS, ("tasks", "threads")):
        yield _program("present", in_turn(_transaction(kind, 13, *body, form=form, ending=ending)), style=style)


def nested_transactions(kind):
    """A function or a block begins without the transaction around it."""
    debit, credit = _transfer(kind)
    for form, inner_form, strategy, style in product(FORMS, FORMS, strategies_of(kind), ("tasks", "threads")):
        inner = _transaction(kind, 13, replace(debit, number=12), form=inner_form)
        outer = _transaction(kind, 14, debit, inner, credit, form=form, strategy=strategy)
        yield _program("present", in_turn(outer), style=style)


def side_calls_in_retried_functions(kind):
    """A function makes a call without `tx`, or catches the exception of a joined one. It runs again, beside a rival."""
    debit, credit = _transfer(kind)
    client = isolated_client(kind)
    rival = _transaction(kind, 15, replace(debit, number=14, client=client), client=client)
    ways = product(calls_in_transactions(kind), ("bypassing", "failing"), (("tasks", 1), ("threads", 2)))
    for name, via, (style, conflicts) in ways:
        if via == "failing" or name in plain_calls(kind):
            function = _transaction(kind, 13, debit, Call(12, name, via=via), credit, conflicts=conflicts)
            yield _program("present", at_once(function, rival), style=style)


def plain_calls_in_blocks(kind):
    """A block makes a call without `tx`, before or after its own first write, and then commits or raises."""
    debit, credit = _transfer(kind)
    for name in plain_calls(kind, style="tasks"):
        if name in calls_in_transactions(kind):
            plain = Call(12, name, via="bypassing")
            early = _transaction(kind, 13, plain, debit, credit, form="transaction", ending="raise")
            late = _transaction(kind, 13, debit, plain, credit, form="transaction")
            yield _program("present", in_turn(early), style="threads")
            yield _program("present", in_turn(late))


def slow_transactions(kind):
    """A transaction keeps a lock for longer than that of a vanished client lasts. Then a younger one asks for it."""
    debit, credit = _transfer(kind)
    slow = _transaction(kind, 12, debit, replace(credit, pause_ms=20_000), form="transaction", strategy="pessimistic")
    rival = _transaction(kind, 14, Call(13, "update", pause_ms=19_000), strategy="pessimistic", client="second")
    yield _program("present", at_once(slow, rival))


def vanishing_clients(kind):
    """A client vanishes at some point of a transaction, or while its third attempt waits. Another needs the keys."""
    debit, credit = _transfer(kind)
    doomed = [
        _transaction(kind, 12, debit, credit, strategy=strategy, client="doomed", cancel_ms=ms)
        for strategy, ms in product(strategies_of(kind), range(1, 25))
    ]
    slow_credit = replace(credit, pause_ms=200)
    doomed.append(_transaction(kind, 12, debit, slow_credit, conflicts=2, client="doomed", cancel_ms=550))

    survivor = _transaction(kind, 15, replace(debit, number=13), replace(credit, number=14))
    for transaction in doomed:
        yield _program("present", in_turn(transaction), in_turn(survivor))
