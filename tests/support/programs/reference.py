"""What each call means. This shares no code with kvstore.

With a leader a write replaces all writes of its key, so the state is a dictionary. In the other modes it replaces only
those that its caller has seen. A call is a generator, and other calls may run wherever it yields.
"""

from functools import reduce
from math import inf
from operator import or_

from tests.support.programs.grammar import KEYS, container_of
from tests.support.programs.state import NOTHING, Change, Write, numbers_of


class Raises(Exception):
    """The call ends with the error of this name."""


def first_expiry(writes):
    return min((each.hours for each in writes), key=lambda hours: hours or inf)


def last_expiry(writes):
    return max((each.hours for each in writes), key=lambda hours: hours or inf, default=0)


def shown(kind, writes):
    """Return the values that a reader gets, each with its ttl. With CRDTs, the writes are additions to a counter."""
    values = [each.value for each in writes]
    if writes and kind.conflicts == "merge":
        return [(reduce(or_, values), last_expiry(writes) or 0)]
    if writes and kind.conflicts == "crdt":
        return [(sum(values), first_expiry(writes) or 0)]
    return sorted((each.value, each.hours or 0) for each in writes)


def content_of(container, writes):
    """A container has a write for each addition. A counter counts them, and the others have their values."""
    return len(writes) if container == "counter" else sorted({each.value for each in writes})


class Access:
    """The reads and writes of which one call consists. `choose` picks one of several allowed behaviours."""

    def __init__(self, call, state, kind, choose, *, in_transaction):
        self.call = call
        self.state = state
        self.kind = kind
        self.choose = choose
        self.in_transaction = in_transaction
        self.is_ordered = kind.mode == "leader" or in_transaction
        self.in_session = call.via == "session"
        self.caller = "session" if self.in_session else call.client

    def look(self, key, *, to_write=False):
        """Return the writes that a read finds. One that prepares a write is no weaker in a session than outside."""
        if self.in_session and not to_write:
            return self._look_without_some(key, self.state.unknown_to("session", key))
        if self.kind.mode == "multileader" and not self.in_transaction:
            return self.look_at_own_replica(key)
        return self._look_without_some(key, NOTHING)

    def look_at_own_replica(self, key):
        return self._look_without_some(key, self.state.unknown_to(self.call.client, key))

    def _look_without_some(self, key, may_miss):
        unknown = self.state.unknown_to(self.caller, key)
        missed = {position for position in sorted(may_miss & unknown) if self.choose([False, True])}
        self.state.learn(self.caller, unknown - missed)
        return self.state.writes(key, missed)

    def see(self, key, writes):
        self.state.seen[self.call.number, key] = writes
        if self.in_session:
            self.state.seen["session", key] = self.state.seen.get(("session", key), NOTHING) | numbers_of(writes)
        return writes

    def read(self, key, *, to_write=False):
        return self.see(key, self.look(key, to_write=to_write))

    def read_before_write(self, key):
        found = self.read(key, to_write=True)
        if not self.is_ordered:
            yield
        return found

    def change(self, key, **effects):
        self.state.apply(self.caller, Change(key, **effects))

    def replace(self, key, numbers, added=NOTHING):
        if self.is_ordered or self.kind.conflicts == "lww":
            self.state.learn(self.caller, self.state.unknown_to(self.caller, key))
            numbers = numbers_of(self.state.writes(key))
        self.change(key, removed=numbers, added=added)

    def remove(self, key, writes):
        if writes or self.is_ordered:
            self.replace(key, numbers_of(writes))

    def put(self, key, value, hours, context=None):
        remembered = self.state.seen.get(("session", key), NOTHING) if self.in_session else NOTHING
        replaced = remembered if context is None else numbers_of(context)

        # The caller keeps these siblings. A session may forget them: it names only one dot of each node.
        for sibling in sorted(remembered & numbers_of(self.state.writes(key)) - replaced):
            self.state.seen["session", key] -= self.choose([NOTHING, {sibling}])
        self.replace(key, replaced, self.see(key, frozenset([Write(self.call.number, value, hours)])))

    def delete(self, key):
        found = yield from self.read_before_write(key)
        self.remove(key, found)
        return found

    def require(self, expected):
        key = self.call.key
        if numbers_of(self.read(key, to_write=True)) == numbers_of(expected):
            return
        if self.call.name.startswith("batch:"):
            raise Raises("PreconditionFailed")

        yield  # the error has the record of another read
        raise Raises(f"PreconditionFailed, with {shown(self.kind, self.read(key, to_write=True))}")

    def for_each_key(self, action):
        first, second = self.choose([KEYS, KEYS[::-1]])
        results = {first: action(first)}
        yield
        return results | {second: action(second)}

    def read_all(self, *, is_scan):
        """A session does not remember the versions that it has scanned."""
        found = yield from self.for_each_key(self.look if is_scan else self.read)
        return [(key, found[key]) for key in KEYS if found[key]]

    def value_of(self, writes, default=None):
        values = {value for value, _ in shown(self.kind, writes)}
        if len(values) > 1:
            raise Raises("ConflictError")
        return min(values, default=default)


class Meaning(Access):
    def run(self, given=None):
        """`given` are the writes of the record or version that the call has got as its argument."""
        call = self.call
        key = call.key
        default_hours = self.kind.default_hours
        hours = call.hours or default_hours
        match call.name:
            case "get" | "get_for_update" | "mapping:get":
                return self.value_of(self.read(key))
            case "get:default":
                return self.value_of(self.read(key), call.value)
            case "get:resolver":
                return max((value for value, _ in shown(self.kind, self.read(key))), default=None)
            case "exists":
                return bool(self.read(key))
            case "read" | "read_stored":
                return shown(self.kind, self.read(key))
            case "get_many" | "scan" | "scan:limit" | "mapping:items":
                rows = yield from self.read_all(is_scan=call.name != "get_many")
                limit = 1 if call.name == "scan:limit" else None
                return [(each, self.value_of(writes)) for each, writes in rows[:limit]]
            case "read_many" | "scan_records":
                rows = yield from self.read_all(is_scan=call.name != "read_many")
                return [(each, shown(self.kind, writes)) for each, writes in rows]

            case "put" | "write":
                self.put(key, call.value, hours)
            case "resolve":
                self.put(key, call.value, self.hours_after(given), given)
            case "put:context" | "batch:context":
                self.put(key, call.value, hours, given)
            case "resolve:sibling":
                if siblings := shown(self.kind, given):
                    value, its_hours = siblings[call.choice % len(siblings)]
                    self.put(key, value, call.hours or its_hours or None, given)
            case "put:if_absent" | "put:if_version" | "put:if_version_field" | "batch:if_version":
                expected = NOTHING if call.name == "put:if_absent" else given
                yield from self.require(expected)
                self.put(key, call.value, hours, expected)
            case "put_many":
                yield from self.for_each_key(lambda each: self.put(each, call.value, hours))
            case "update" | "update:keep_ttl" if self.in_session and self.kind.has_intents:
                raise Raises("InvalidRequest")
            case "update" | "update:keep_ttl":
                found = yield from self.read_before_write(key)
                value = self.value_of(found, 0) + call.value
                keeps_ttl = found and call.name == "update:keep_ttl"
                if keeps_ttl and last_expiry(found) and self.kind.has_intents:
                    raise Raises("WrongMode")
                self.put(key, value, last_expiry(found) if keeps_ttl else self.hours_after(found), found)
                return value
            case "put:replace" | "batch:refill" | "mapping:set":
                found = yield from self.read_before_write(key)
                self.put(key, call.value, hours if call.name == "put:replace" else default_hours, found)
            case "mapping:setdefault":
                if found := (yield from self.read_before_write(key)):
                    return self.value_of(found)
                self.put(key, call.value, default_hours, found)
                return call.value
            case "batch:raise":
                raise Raises("Abort")
            case "batch:atomic":
                raise Raises("PreconditionFailed")

            case "delete" | "erase" | "mapping:del":
                found = yield from self.delete(key)
                return None if self.in_transaction else bool(found)
            case "delete:context" | "batch:delete":
                self.replace(key, numbers_of(given))
            case "delete:if_version":
                yield from self.require(given)
                self.remove(key, given)
            case "batch:put_delete":
                yield from self.delete(key)
            case "batch:both":
                found = yield from self.read_before_write(key)
                yield from self.for_each_key(
                    lambda each: self.remove(key, found) if each == key else self.put(each, call.value, hours)
                )
            case "delete_range" | "mapping:clear":
                if found := self.look(key, to_write=True):
                    yield
                    found = yield from self.delete(key)
                return int(bool(found)) if call.name == "delete_range" else None
            case "delete_range:atomic":
                present = [each for each in KEYS if self.look(each)]
                for each in present:
                    yield from self.delete(each)
                return len(present)
            case "pop" | "mapping:pop" | "mapping:popitem":
                found = yield from self.read_before_write(key)
                value = self.value_of(found)
                self.remove(key, found)
                return value

            case "expire":
                return (yield from self.renew(call.hours or 3, lambda old: True))
            case "expire:later":
                return (yield from self.renew(4, lambda old: old and old < 4))
            case "persist":
                return (yield from self.renew(None, bool))
            case "increment" | "edit" if self.kind.conflicts == "crdt":
                return (yield from self.add_to_crdt(hours))
            case "commit" | "rollback":
                pass  # only the outermost function ends a transaction
            case name if container_of(name):
                return (yield from self.use_container(*name.split(":")))
            case _:
                return self.edit(hours)

    def hours_after(self, replaced):
        """Return the ttl of a value that replaces what its caller has read. The default is only for a new key."""
        if self.call.hours or not replaced:
            return self.call.hours or self.kind.default_hours
        if last_expiry(replaced):
            raise Raises("InvalidRequest")
        return None

    def renew(self, hours, applies_to):
        """Give this ttl to the values whose present one meets a condition."""
        key = self.call.key
        found = yield from self.read_before_write(key)
        if not any(applies_to(its_hours) for _, its_hours in shown(self.kind, found)):
            return False
        if self.is_ordered:
            self.put(key, self.value_of(found), hours)
            return True

        # The replica renews the values that it has by now.
        found = self.look_at_own_replica(key)
        is_crdt = self.kind.conflicts == "crdt"
        renewed = numbers_of(each for each in found if is_crdt or applies_to(each.hours))
        self.change(key, renewed=renewed, hours=hours)
        return bool(renewed)

    def add_to_crdt(self, hours):
        """The sum has all acknowledged additions that a read would find, and all that its replica has made."""
        call = self.call
        if self.kind.mode == "leaderless":
            yield from self.read_before_write(call.key)

        found = self.look_at_own_replica(call.key)
        hours = last_expiry(found) if found else hours

        # If replicas have given the key different deadlines, this one's earlier additions get the last, too.
        earlier = numbers_of(each for each in sorted(found) if each.hours != hours and self.choose([False, True]))
        self.change(call.key, added=frozenset([Write(call.number, call.value, hours)]), renewed=earlier, hours=hours)
        return self.value_of(found, 0) + call.value

    def edit(self, hours):
        call = self.call
        found = self.read(call.key, to_write=True)
        old = self.value_of(found)
        match call.name:
            case "increment" | "edit":
                total = (old or 0) + call.value
                self.put(call.key, total, last_expiry(found) if found else hours)
                return total
            case "append":
                text = f"{old}7" if found else "7"
                self.put(call.key, int(text), last_expiry(found) if found else self.kind.default_hours)
                return len(text)
            case "swap":
                self.put(call.key, call.value, hours)
                return old
        raise NotImplementedError(call.name)

    def use_container(self, container, verb):
        if verb == "value":
            return content_of(container, self.look(container))

        member = self.call.choice % 2
        addition = frozenset([Write(self.call.number, member)])
        counts_changes = container in ("hash", "members")
        is_crdt = container in ("counter", "set")
        if verb == "add" and is_crdt and self.kind.default_hours and not self.look(container, to_write=True):
            raise Raises("InvalidRequest")
        if verb == "add" and not counts_changes:
            return self.change(container, added=addition)

        found = yield from self.read_before_write(container)
        copies = numbers_of(each for each in found if each.value == member)
        if verb == "remove":
            self.change(container, removed=copies)
            return len(copies) if counts_changes else None
        if not copies:
            self.change(container, added=addition)
        return int(not copies)
