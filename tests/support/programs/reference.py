"""What each call means. This shares no code with kvstore.

A key has a set of writes. With a leader a write replaces them all, so the state is a dictionary. In the other modes it
replaces only those that its caller has seen. A call is a generator, and other calls may run wherever it yields.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from tests.support.programs.grammar import KEYS

NOTHING = frozenset()


class Write(NamedTuple):
    number: int
    value: int
    hours: int | None = None


class Raises(Exception):
    """The call ends with the error of this name."""


@dataclass
class State:
    data: dict = field(default_factory=dict)
    """The writes of each key, and the content of each container."""
    seen: dict = field(default_factory=dict)
    """The writes that the result of a call stands for, by its number and key; and those that the session has seen."""

    def copy(self):
        return State(dict(self.data), dict(self.seen))


def initial_state(program):
    writes = {"present": [Write(1, 100)], "conflict": [Write(1, 100), Write(2, 200, 1)]}
    data = {key: frozenset(writes.get(state, ())) for key, state in zip(KEYS, program.states, strict=True)}
    return State(data, {(0, key): data[key] for key in KEYS})


def shown(writes):
    return sorted((each.value, each.hours or 0) for each in writes)


def value_of(writes):
    values = {each.value for each in writes}
    if len(values) > 1:
        raise Raises("ConflictError")
    return min(values, default=None)


class Meaning:
    """One call. `choose` picks one of several allowed behaviours, and `argument` is the call whose result it got."""

    def __init__(self, call, argument, state, kind, choose, *, in_transaction):
        self.call = call
        self.state = state
        self.kind = kind
        self.choose = choose
        self.in_transaction = in_transaction
        self.is_ordered = kind == "leader" or in_transaction
        self.given = state.seen.get((argument, call.key))

    def see(self, key, writes):
        self.state.seen[self.call.number, key] = writes
        if self.call.via == "session":
            self.state.seen["session", key] = self.state.seen.get(("session", key), NOTHING) | writes
        return writes

    def read(self, key):
        return self.see(key, self.state.data[key])

    def remove(self, key, writes):
        self.state.data[key] = NOTHING if self.is_ordered else self.state.data[key] - writes

    def put(self, key, value, hours, context=None):
        remembered = self.state.seen.get(("session", key), NOTHING) if self.call.via == "session" else NOTHING
        if context is None:
            context = remembered
        else:
            # The caller keeps these siblings. A session may forget them: it names only one dot of each node.
            for sibling in sorted(remembered & self.state.data[key] - context):
                self.state.seen["session", key] -= self.choose([NOTHING, {sibling}])
        self.remove(key, context or NOTHING)
        self.state.data[key] |= self.see(key, frozenset([Write(self.call.number, value, hours)]))

    def read_before_write(self, key):
        found = self.read(key)
        if not self.is_ordered:
            yield
        return found

    def delete(self, key):
        found = yield from self.read_before_write(key)
        self.remove(key, found)
        return found

    def require(self, expected):
        if self.read(self.call.key) != expected:
            raise Raises("PreconditionFailed")

    def for_each_key(self, action):
        first, second = self.choose([KEYS, KEYS[::-1]])
        results = {first: action(first)}
        yield
        return results | {second: action(second)}

    def read_all(self, *, is_scan):
        """A session does not remember the versions that it has scanned."""
        found = yield from self.for_each_key(self.state.data.get if is_scan else self.read)
        return {key: found[key] for key in KEYS if found[key]}

    def run(self):
        call = self.call
        key = call.key
        match call.name:
            case "get" | "get_for_update" | "mapping:get":
                return value_of(self.read(key))
            case "get:resolver":
                return max((each.value for each in self.read(key)), default=None)
            case "exists":
                return bool(self.read(key))
            case "read" | "read_stored":
                return shown(self.read(key))
            case "get_many" | "scan" | "mapping:items":
                found = yield from self.read_all(is_scan=call.name != "get_many")
                return [(each, value_of(found[each])) for each in found]
            case "read_many" | "scan_records":
                found = yield from self.read_all(is_scan=call.name != "read_many")
                return [(each, shown(found[each])) for each in found]

            case "put" | "write":
                self.put(key, call.value, call.hours)
            case "put:context" | "batch:context" | "resolve":
                self.put(key, call.value, call.hours, self.given)
            case "resolve:sibling":
                if self.given:
                    value, hours = shown(self.given)[call.choice % len(self.given)]
                    self.put(key, value, hours or None, self.given)
            case "put:if_version_field" if self.kind == "leader" and not self.given:
                raise Raises("RuntimeWarning")
            case "put:if_absent" | "put:if_version" | "put:if_version_field" | "batch:if_version":
                expected = NOTHING if call.name == "put:if_absent" else self.given
                self.require(expected)
                self.put(key, call.value, call.hours, expected)
            case "put_many":
                yield from self.for_each_key(lambda each: self.put(each, call.value, call.hours))
            case "update" | "update:keep_ttl":
                found = yield from self.read_before_write(key)
                value = (value_of(found) or 0) + call.value
                hours = call.hours
                if found and call.name == "update:keep_ttl":
                    hours = max((each.hours for each in found), key=lambda hours: hours or 99)
                self.put(key, value, hours, found)
                return value
            case "batch:refill" | "mapping:set":
                found = yield from self.read_before_write(key)
                self.put(key, call.value, None, found)
            case "mapping:setdefault":
                if found := (yield from self.read_before_write(key)):
                    return value_of(found)
                self.put(key, call.value, None, found)
                return call.value

            case "delete" | "erase" | "mapping:del":
                found = yield from self.delete(key)
                return None if self.in_transaction else bool(found)
            case "delete:context":
                self.remove(key, self.given)
            case "delete:if_version":
                self.require(self.given)
                self.remove(key, self.given)
            case "batch:put_delete":
                yield from self.delete(key)
            case "batch:both":
                found = yield from self.read_before_write(key)
                yield from self.for_each_key(
                    lambda each: self.remove(key, found) if each == key else self.put(each, call.value, call.hours)
                )
            case "delete_range" | "mapping:clear":
                if found := self.state.data[key]:
                    yield
                    found = self.choose([found, self.state.data[key]])  # it may read the key once more
                    yield
                    self.remove(key, found)
            case "pop" | "mapping:pop" | "mapping:popitem":
                found = yield from self.read_before_write(key)
                value = value_of(found)
                self.remove(key, found)
                return value

            case name if ":" in name:
                return self.use_container(*name.split(":"))
            case _:
                return self.edit()

    def edit(self):
        call = self.call
        (old,) = self.read(call.key) or [Write(0, None)]
        match call.name:
            case "increment" | "edit":
                total = (old.value or 0) + call.value
                self.put(call.key, total, old.hours if old.number else call.hours)
                return total
            case "append":
                text = f"{old.value or ''}7"
                self.put(call.key, int(text), old.hours)
                return len(text)
            case "swap":
                self.put(call.key, call.value, call.hours)
                return old.value
            case "expire":
                if old.number:
                    self.put(call.key, old.value, 3)
                return bool(old.number)
            case "persist":
                if old.hours:
                    self.put(call.key, old.value, None)
                return bool(old.hours)
        raise NotImplementedError(call.name)

    def use_container(self, container, verb):
        """Each container is a set. A counter has the numbers of the calls that have added 1 to it."""
        before = self.state.data.get(container, NOTHING)
        if verb == "value":
            return len(before) if container == "counter" else sorted(before)

        member = self.call.number if container == "counter" else self.call.choice % 2
        after = self.state.data[container] = before | {member} if verb == "add" else before - {member}
        return len(before ^ after) if container in ("hash", "members") else None
