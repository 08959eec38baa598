"""Makes one call of a program through the public API, and returns what the caller can observe.

The same code serves both clients. With the synchronous one, its coroutines end without ever being suspended.
"""

from dataclasses import dataclass
from datetime import timedelta
from inspect import isawaitable
from itertools import count

from kvstore import edits
from kvstore.errors import NotFound
from tests.support.programs.grammar import KEYS, SOON

HOUR_S = 3600
CONTAINER_PREFIX = "z"
"""The prefix of hashes, sets, counters and documents. Scans end before it."""


class Abort(Exception):
    """The application's own error."""


@dataclass
class Document:
    group: str


async def done(result):
    return await result if isawaitable(result) else result


async def listed(rows):
    return [row async for row in rows] if hasattr(rows, "__aiter__") else list(rows)


async def within(block, body):
    if hasattr(block, "__aenter__"):
        async with block:
            return await done(body(block))
    with block:
        return await done(body(block))


def _hours_until(expires_s, now):
    return round((expires_s - now.timestamp()) / HOUR_S) or SOON if expires_s else 0


def shown(record, now):
    """Return the values of a record, each with the hours until it expires."""

    def hours(expires):
        return _hours_until(expires and expires.timestamp(), now)

    if record.exists and record.version is None:  # a transaction's own write
        return [(record.value, hours(record.expires))]
    return sorted((each.value, hours(each.expires)) for each in record.siblings)


async def make(call, db, run):
    """`db` is a space, a session or a transaction, with the JSON codec."""
    key = call.key
    value = call.value
    ttl = call.hours and call.hours * HOUR_S
    level = {"level": "causal"} if run.kind.mode == "multileader" else {}
    method, _, way = call.name.partition(":")

    match call.name:
        case "get" | "get_for_update" | "exists" | "delete" | "pop" | "persist":
            return await done(getattr(db, method)(key))
        case "get:default":
            return await done(db.get(key, value))
        case "get:resolver":
            return await done(db.get(key, resolver=lambda values, *, reverse=True: sorted(values, reverse=reverse)[0]))
        case "read":
            return shown(run.keep(call, db, await done(db.read(key))), run.began)
        case "read_stored":
            row = await done(db.read_stored(key))
            return [(int(row.value), _hours_until(row.expires / 1000, run.began))] if row else []
        case "get_many":
            return list((await done(db.get_many(KEYS))).items())
        case "read_many":
            records = await done(db.read_many(KEYS))
            return [(each, shown(record, run.began)) for each, record in records.items() if record.exists]
        case "scan" | "scan:limit":
            rows = await listed(db.scan(end=CONTAINER_PREFIX, limit=1 if way else None))
            return [(each.decode(), found) for each, found in rows]
        case "scan_records":
            records = await listed(db.scan_records(end=CONTAINER_PREFIX))
            return [(record.key.decode(), shown(record, run.began)) for record in records]

        case "put" | "write":
            run.keep(call, db, await done(getattr(db, method)(key, value, ttl=ttl)))
        case "put:replace":
            run.keep(call, db, await done(db.put(key, value, ttl=ttl, replace=True)))
        case "put:context":
            run.keep(call, db, await done(db.put(key, value, ttl=ttl, context=run.earlier(call))))
        case "put:if_absent":
            run.keep(call, db, await done(db.put(key, value, ttl=ttl, if_absent=True, **level)))
        case "put:if_version":
            run.keep(call, db, await done(db.put(key, value, ttl=ttl, if_version=run.earlier(call), **level)))
        case "put:if_version_field":
            await done(db.put(key, value, ttl=ttl, if_version=run.earlier(call, is_record=True).version, **level))
        case "put_many":
            await done(db.put_many(dict.fromkeys(KEYS, value), ttl=ttl))
        case "resolve":
            await done(db.resolve(run.earlier(call, is_record=True), value, ttl=ttl))
        case "resolve:sibling":
            record = run.earlier(call, is_record=True)
            if siblings := sorted(record.siblings, key=lambda each: (each.value, each.expires or run.began)):
                await done(db.resolve(record, siblings[call.choice % len(siblings)], ttl=ttl))
        case "update" | "update:keep_ttl":
            return await done(db.update(key, lambda old: (old or 0) + value, ttl=ttl, **({way: True} if way else {})))

        case "erase":
            return (await done(db.erase(key))).found
        case "delete:context":
            await done(db.delete(key, context=run.earlier(call)))
        case "delete:if_version":
            await done(db.delete(key, if_version=run.earlier(call), **level))
        case "delete_range":
            return await done(db.delete_range(key))
        case "delete_range:atomic":
            return await done(db.delete_range(end=CONTAINER_PREFIX, atomic=True))

        case "increment" | "swap":
            return await done(getattr(db, method)(key, value, ttl=ttl))
        case "edit":
            return (await done(db.edit(key, edits.Increment(value), ttl=ttl))).number
        case "append":
            return await done(db.append(key, "7"))
        case "expire":
            return await done(db.expire(key, (ttl or 3 * HOUR_S) + call.number / 1000))  # no two deadlines are equal
        case "expire:later":
            return await done(db.expire(key, at=run.began + timedelta(hours=4), only="later"))
        case "commit" | "rollback":
            await done(getattr(db, method)())

        case "batch:refill":
            await within(db.batch(atomic=call.choice > 1), lambda batch: (batch.delete(key), batch.put(key, value)))
        case "batch:put_delete":
            await within(db.batch(atomic=call.choice > 1), lambda batch: (batch.put(key, value), batch.delete(key)))
        case "batch:both":
            await within(db.batch(), lambda batch: (batch.delete(key), batch.put(call.other, value, ttl=ttl)))
        case "batch:context" | "batch:if_version":
            await within(db.batch(), lambda batch: batch.put(key, value, ttl=ttl, **{way: run.earlier(call)}))
        case "batch:delete":
            await within(db.batch(), lambda batch: batch.delete(key, context=run.earlier(call)))
        case "batch:raise":
            await within(db.batch(), lambda batch: (batch.put(key, value), _abort()))
        case "batch:atomic":
            taken = await _create_neighbour(db, key)
            await within(
                db.batch(atomic=True), lambda batch: (batch.put(key, value), batch.put(taken, 0, if_absent=True))
            )

        case _ if method == "mapping":
            return _use_mapping(db, way, key, value)
        case _:
            return await use_container(db, method, way, str(call.choice % 2))


def _abort():
    raise Abort


async def _create_neighbour(db, key):
    """Create another key in the same partition, and return it."""
    partition = (await done(db.where(key))).partition
    for number in count():
        neighbour = f"{CONTAINER_PREFIX}{number}"
        if (await done(db.where(neighbour))).partition == partition:
            await done(db.put(neighbour, 0))
            return neighbour


def _use_mapping(db, way, key, value):
    mapping = db.mapping()
    only_key = db.space(key[:-1]).mapping()
    match way:
        case "get" | "pop":
            return getattr(mapping, way)(key, None)
        case "set":
            db[key] = value
        case "setdefault":
            return mapping.setdefault(key, value)
        case "items":
            return [("k" + each.decode(), found) for each, found in db.space("k").mapping().items()]
        case "clear":
            only_key.clear()
        case "popitem":
            try:
                return only_key.popitem()[1]
            except KeyError:
                return None
        case "del":
            try:
                del db[key]
            except NotFound:
                return False
            return True


async def use_container(db, container, verb, member="0"):
    if container == "documents":
        documents = db.documents(CONTAINER_PREFIX + "/", Document)
        if verb == "add":
            return await done(documents.put(member, Document("all")))
        return sorted(map(int, await done(documents.find(group="all"))))

    handle = getattr(db, container)(CONTAINER_PREFIX + container)
    match container, verb:
        case "counter", "value":
            return await done(handle.value())
        case _, "value":
            return sorted(map(int, await done(handle.value())))
        case "hash", "add":
            return await done(handle.update({member: "x"}))
        case "members", _:
            return await done(getattr(handle, verb)(member))
    await done(getattr(handle, verb)(1 if container == "counter" else member))
