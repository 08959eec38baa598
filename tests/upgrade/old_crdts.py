"""Writes CRDTs in the forms of levels 5 and 6, for `tests/replication/crdt/test_causal_writes.py`.

`make.py` runs this file under release 0.9, the last one with these writers. `tests` is that release's version of the
test file, whose replicas have a `level`.
"""

from copy import copy
from random import Random

import msgspec

from kvstore.clocks import encoding

KINDS = ("set", "counter", "map")


def frozen(replica):
    log = [[dot, msgspec.msgpack.encode(change).hex()] for dot, change in replica.log.items()]
    record = encoding.encode(replica.known).hex()
    return {"actor": replica.actor, "next counter": next(copy(replica.counters)), "record": record, "log": log}


def replicas_at(level, mode, actors):
    replicas = [mode(actor) for actor in actors]
    for each in replicas:
        each.level = level
    return replicas


def random_history(tests, mode, kind, level, seed):
    """Return three replicas, what they read before and after an exchange, and what happened to each addition."""
    rng = Random(f"{kind} {level} {seed}")
    replicas = replicas_at(level, mode, (1, 3, 5))
    ttls = [(0, 2 * tests.END), (2, 6), (0, 2, 6, 2 * tests.END)][seed % 3]
    end = rng.choice((12, 30))
    added, deleted, expiring, last_expiry = set(), set(), set(), 0
    for wall in range(2, end):
        one = rng.choice(replicas)
        found = tests.additions_in(one.value(wall))
        (step,) = rng.choices(("add", "receive", "delete", "expire"), (5, 5, 1, 3))
        if step == "add":
            one.write(tests.addition_of(kind, wall), wall)
            added.add(wall)
        elif step == "receive":
            one.receive(rng.choice(replicas))
        elif step == "delete":
            one.write(tests.DELETE, wall)
            deleted |= found
        elif found:
            one.write(tests.expire(ttl := rng.choice(ttls)), wall)
            expiring |= found
            last_expiry = max(last_expiry, wall + ttl if 0 < ttl < tests.END else 0)

    def reads():
        return [
            [wall, [sorted(tests.additions_in(each.value(wall))) for each in replicas]]
            for wall in (end, end + 3, tests.END)
        ]

    history = {"replicas": [frozen(each) for each in replicas], "reads": reads(), "end": end, "ttls": ttls}
    tests.exchange(*replicas)
    history |= {"merged reads": reads(), "last expiry": last_expiry}
    return history | {"added": sorted(added), "deleted": sorted(deleted), "expiring": sorted(expiring)}


def scripts(tests, mode):
    add, expire = tests.add, tests.expire

    for first, second in ((5, 5), (6, 6), (7, 6), (7, 5)):
        (one,) = replicas_at(first, mode, [1])
        for command, wall in ((add(100), 10), (expire(2), 11), (add(10), 15), (expire(14), 16)):
            one.write(command, wall)
        one.level = second
        one.write(add(1), 20)
        yield f"11 until 30 at levels {first} and {second}", [frozen(one)]

    one, other = replicas_at(5, mode, (1, 3))
    for wall, command in enumerate((add(100), expire(9), add(10)), 10):
        other.write(command, wall)
    tests.exchange(one, other)
    other.write(add(5), 19)
    yield "110 and 115 until 20 at level 5", [frozen(one), frozen(other)]

    for kind in KINDS:
        (one,) = replicas_at(6, mode, [1])
        one.write(tests.addition_of(kind, 2), 2)
        yield f"one addition to a {kind} at level 6", [frozen(one)]


def write_crdts(tests):
    def histories(mode):
        for kind in KINDS:
            for level in (5, 6):
                yield f"{kind} at level {level}", [random_history(tests, mode, kind, level, seed) for seed in range(9)]

    modes = (tests.Leaderless, tests.Multileader)
    return {mode.__name__: dict([*scripts(tests, mode), *histories(mode)]) for mode in modes}
