"""What a release writes, and what today's code must find.

Each feature is a pair of functions: the first runs under the release and may return facts as JSON values; the second
runs today. `make.py` runs this file under each release, so it imports nothing but `kvstore`.
"""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from itertools import count
from typing import NamedTuple

import kvstore

FACTS = "facts.json"
TEN_YEARS_S = 3650 * 86_400
PATIENCE_S = 30
MODES = ("leader", "leaderless", "multileader")
LAST_KEYS = [f"last:{number}" for number in range(16)]
"""Written just before the end, so a kill leaves them only in the logs."""


def write_values(db):
    db.put_many({f"row:{i:03}": b"%d" % i * 20 for i in range(200)})
    db.put("changed", b"before")
    db.put("gone", b"soon")
    db.delete("gone")
    return str(db.put("changed", b"after"))


def find_values(db, version):
    assert list(db.scan("row:")) == [(b"row:%03d" % i, b"%d" % i * 20) for i in range(200)]
    assert db.get("changed") == b"after" and str(db.read("changed").version) == version
    assert not db.exists("gone")
    db.put("changed", b"today", if_version=version)


def write_brief(db):
    db.put("brief", b"gone", ttl=0.001)
    db.put("brief:long", b"there", ttl=TEN_YEARS_S)
    return db.read("brief:long").expires.isoformat()


def find_brief(db, expires):
    assert not db.exists("brief")
    assert db.read("brief:long").expires.isoformat() == expires


def write_past(db):
    db.create_keyspace("books", history_seconds=TEN_YEARS_S)
    version = db.keyspace("books").put("title", b"first")
    db.keyspace("books").put("title", b"second")
    return str(version)


def find_past(db, version):
    assert db.keyspace("books").get("title", as_of=version) == b"first"
    assert [one.value for one in db.keyspace("books").history("title")] == [b"second", b"first"]


def write_transactions(db):
    with db.transaction() as tx:
        for i in range(10):
            tx.put(f"together:{i}", b"1")
    with db.transaction() as tx:
        for i in range(10):
            tx.put(f"together:{i}", tx.get(f"together:{i}") + b"2")


def find_transactions(db, _):
    with db.transaction() as tx:
        assert [value for _, value in tx.scan("together:")] == [b"12"] * 10
        tx.put("together:0", b"3")


def write_counter(db):
    db.counter("visits").add(3)


def find_counter(db, _):
    db.counter("visits").add()
    assert db.counter("visits").value() == 4


def write_siblings(db, mode="leaderless"):
    db.create_keyspace(mode, mode=mode)
    space = db.keyspace(mode)
    space.put("plain", b"value")
    space.put("cart", b"milk")
    space.put("cart", b"tea")
    space.put("gone", b"soon")
    space.delete("gone")
    return str(space.read("plain").version)


def find_siblings(db, version, mode="leaderless"):
    space = db.keyspace(mode)
    assert space.get("plain") == b"value" and space.read("plain").version == kvstore.Version.parse(version)
    cart = space.read("cart")
    assert {one.value for one in cart.siblings} == {b"milk", b"tea"}
    space.put("cart", b"milk, tea", context=cart)
    assert space.get("cart") == b"milk, tea"
    assert not space.exists("gone")


def write_merging(db):
    for mode in ("leaderless", "multileader"):
        db.create_keyspace(f"{mode}-crdt", mode=mode, conflicts="crdt")
        space = db.keyspace(f"{mode}-crdt")
        space.counter("visits").add(3)
        space.set("cart").add("milk", "tea")
        space.set("cart").remove("tea")
        space.map("profile")["tags"].add("admin")


def find_merging(db, _):
    for mode in ("leaderless", "multileader"):
        space = db.keyspace(f"{mode}-crdt")
        space.counter("visits").add()
        assert space.counter("visits").value() == 4
        assert space.set("cart").value() == {"milk"}
        assert space.map("profile").value() == {"tags": {"admin"}}


def write_changed_expiries(db):
    expiries = {}
    for mode in ("leaderless", "multileader"):
        plain, merging = db.keyspace(mode), db.keyspace(f"{mode}-crdt")
        plain.put("renewed", b"value", ttl=60)
        merging.increment("renewed", ttl=60)
        merging.increment("ended")
        merging.expire("ended", 0.001)
        for name, space in {mode: plain, f"{mode}-crdt": merging}.items():
            space.expire("renewed", TEN_YEARS_S)
            expiries[name] = space.read("renewed").expires.isoformat()
        merging.increment("renewed")
    return expiries


def find_changed_expiries(db, expiries):
    for mode in ("leaderless", "multileader"):
        assert db.keyspace(mode).get("renewed") == b"value"
        assert db.keyspace(f"{mode}-crdt").increment("renewed") == 3
        assert db.keyspace(f"{mode}-crdt").increment("ended") == 1
    assert {name: db.keyspace(name).read("renewed").expires.isoformat() for name in expiries} == expiries


def write_billed_counter(db):
    for mode in ("leaderless", "multileader"):
        space = db.keyspace(f"{mode}-crdt")
        space.increment("billed", 5)
        billed = space.read("billed")
        space.increment("billed", 2)
        space.delete("billed", context=billed)


def find_billed_counter(db, _):
    for mode in ("leaderless", "multileader"):
        assert db.keyspace(f"{mode}-crdt").increment("billed") == 3


def write_function(db):
    db.create_keyspace("lists", mode="leaderless", conflicts="merge:json-union@1")
    db.keyspace("lists").put("cart", b'{"milk": 1}')
    db.keyspace("lists").put("cart", b'{"tea": 2}')


def find_function(db, _):
    assert json.loads(db.keyspace("lists").get("cart")) == {"milk": 1, "tea": 2}


def write_session(db):
    with db.session() as session:
        session.put("session", b"mine")
        return session.token


def find_session(db, token):
    assert db.session(token).get("session") == b"mine"


def write_expiring_crdts(db):
    for mode in MODES[1:]:
        space = db.keyspace(f"{mode}-crdt")
        space.increment("limit", 3, ttl=TEN_YEARS_S)
        space.increment("past limit", 3, ttl=60)
        for key in ("guests", "past guests", "members"):
            space.set(key).add("ada")
            space.expire(key, 60)
            space.set(key).add("grace")
        space.expire("guests", TEN_YEARS_S)
        space.persist("members")
    return {mode: db.keyspace(f"{mode}-crdt").read("guests").expires.isoformat() for mode in MODES[1:]}


def find_expiring_crdts(db, expiries):
    for mode, expires in expiries.items():
        space = db.keyspace(f"{mode}-crdt")
        assert (space.increment("limit"), space.increment("past limit")) == (4, 1)

        for key in ("guests", "past guests", "members"):
            space.set(key).add("eve")
        assert space.set("guests").value() == space.set("members").value() == {"ada", "grace", "eve"}
        assert space.set("past guests").value() == {"eve"}
        assert space.read("guests").expires.isoformat() == expires
        assert space.read("members").expires is space.read("past guests").expires is None


def write_causal_session(db):
    with db.keyspace("multileader").session() as session:
        session.put("session", b"mine")
        return session.token


def find_causal_session(db, token):
    assert db.keyspace("multileader").session(token).get("session") == b"mine"


def changes_until(events, last_key):
    """Return the changes up to that of a key, as pairs of key and value. The watch needs `progress` events."""
    found = []
    deadline = time.monotonic() + PATIENCE_S
    for event in events:
        assert event.kind != "compacted"
        assert time.monotonic() < deadline, f"{last_key} has not come after {found}"
        if event.key == last_key:
            return found
        if event.key:
            found.append((event.key, event.value))
    raise AssertionError("the watch has ended")


def write_cursor(db, mode):
    db.create_keyspace(f"{mode}-feed", mode=mode, partitions=1)
    space = db.keyspace(f"{mode}-feed")
    with space.watch() as events:
        space.put("seen", b"0")
        cursor = next(event for event in events if event.key).cursor

    space.put("unseen", b"1")
    if mode == "leader":  # the feed needs the outcomes of these writes, which releases before 0.8 have deleted
        space.put("absent", b"2", if_absent=True)
        with space.transaction() as tx:
            tx.put("together", b"3")
        space.delete("seen")
    return cursor


def find_cursor(db, cursor, mode):
    space = db.keyspace(f"{mode}-feed")
    with space.watch(since=cursor, progress=1) as events:
        space.put("today", b"4")
        found = [change for change in changes_until(events, b"today") if change[0] != b"later"]

    if mode == "leader":
        assert found == [(b"unseen", b"1"), (b"absent", b"2"), (b"together", b"3"), (b"seen", None)]
    else:
        assert set(found) - {(b"seen", b"0")} == {(b"unseen", b"1")}  # these modes may repeat an event


def write_group(db, mode):
    db.create_keyspace(f"{mode}-mail", mode=mode, partitions=1)
    space = db.keyspace(f"{mode}-mail")
    with space.watch(group="mailer", progress=0.2) as events:
        for number in count():  # the group begins at an unknown moment
            space.put(f"handled:{number}", b"0")
            if next(events).key:
                break
        space.put("last handled", b"0")
        changes_until(events, b"last handled")
    space.put("waiting", b"1")


def find_group(db, _, mode):
    space = db.keyspace(f"{mode}-mail")
    space.put("today", b"2")
    with space.watch(group="mailer", progress=1) as events:
        found = changes_until(events, b"today")

    if mode == "leader":
        assert found == [(b"waiting", b"1")]
    else:
        assert (b"waiting", b"1") in found


def find_ended_cursor(db, cursor):
    try:
        find_cursor(db, cursor, "leaderless")
    except kvstore.errors.FeedCompacted:
        return
    raise AssertionError("the cursor was accepted")


def find_group_after_a_gap(db, _):
    space = db.keyspace("leaderless-mail")
    with space.watch(group="mailer", progress=1, skip_gaps=True) as events:
        assert next(event for event in events if event.kind != "progress").kind == "compacted"
        space.put("today", b"2")
        changes_until(events, b"today")


@dataclass
class Person:
    name: str
    city: str


def write_documents(db):
    people = db.documents("people/", Person)
    people.create_index("name", unique=True)
    people.put("1", Person("ada", "London"))
    db.hash("settings").update({"theme": "dark"})


def find_documents(db, _):
    people = db.documents("people/", Person)
    people.put("2", Person("grace", "New York"))
    assert people.find(name="ada") == {b"1": Person("ada", "London")}
    assert list(people.find(name="grace")) == [b"2"]
    assert db.hash("settings").value() == {b"theme": b"dark"}


def write_tagged(db):
    db.create_keyspace("tagged", hash_tags=True, partitions=2)
    db.keyspace("tagged").put_many({f"{{ada}}:{number}": b"1" for number in range(8)})


def find_tagged(db, _):
    space = db.keyspace("tagged")
    assert space.info().hash_tags
    assert list(space.get_many(f"{{ada}}:{number}" for number in range(8)).values()) == [b"1"] * 8


def write_split(db, mode):
    db.create_keyspace(f"{mode}-split", mode=mode, partitions=1)
    space = db.keyspace(f"{mode}-split")
    space.put_many({f"row:{number}": b"before" for number in range(8)})
    version = str(space.read("row:0").version)
    db.alter_keyspace(f"{mode}-split", partitions=2)
    return version


def find_split(db, version, mode):
    space = db.keyspace(f"{mode}-split")
    space.put("row:0", b"today", **{"if_version" if mode == "leader" else "context": kvstore.Version.parse(version)})
    assert space.info().partitions == 2
    assert [value for _, value in space.scan()] == [b"today"] + [b"before"] * 7


def write_leaderless_transaction(db):
    db.create_keyspace("accounts", mode="leaderless", partitions=1, transactions="serializable")
    with db.keyspace("accounts").transaction() as tx:
        tx.put("ada", b"70")
        tx.put("grace", b"30")


def find_leaderless_transaction(db, _):
    with db.keyspace("accounts").transaction() as tx:
        tx.put("ada", tx.get("ada") + tx.get("grace"))
    assert db.keyspace("accounts").get("ada") == b"7030"


def write_queue(db):
    jobs = db.queue("jobs")
    jobs.put(b"done")
    jobs.put(b"waiting")
    with jobs.take(timeout=60):
        pass


def find_queue(db, _):
    with db.queue("jobs").take(timeout=60) as job:
        assert job.value == b"waiting"


@dataclass
class Photo:
    owner: str
    taken: datetime
    price: Decimal
    tags: list[str]


def photo_of(day, owner="ann"):
    return Photo(owner, datetime(2024, 5, day, tzinfo=UTC), Decimal(day) / 2, ["all", f"tag {day % 2}"])


PAGE_QUERIES = {
    "by key": {"where": {"tags": "all"}},
    "descending": {"where": {"owner": "ann"}, "order_by": "-taken"},
    "in a range": {"order_by": "price", "start": Decimal(1), "end": Decimal(11)},
}


def write_ordered_indexes(db):
    photos = db.documents("photos/", Photo)
    photos.create_index(("owner", "-taken"))
    photos.put_many({f"{day:02}": photo_of(day, "bob" if day == 3 else "ann") for day in (1, 2, 3, 4, 20, 21, 22)})
    photos.create_index("price", unique=True)
    photos.create_index("tags")
    return {name: photos.page(**query, limit=2).cursor for name, query in PAGE_QUERIES.items()}


def find_ordered_indexes(db, cursors):
    photos = db.documents("photos/", Photo)
    rest = {name: list(photos.page(**PAGE_QUERIES[name], after=cursor)) for name, cursor in cursors.items()}
    assert rest == {
        "by key": [b"03", b"04", b"20", b"21", b"22"],
        "descending": [b"20", b"04", b"02", b"01"],
        "in a range": [b"04", b"20", b"21"],
    }

    assert raises(kvstore.errors.DuplicateValue, photos.put, "same price", photo_of(20))
    photos.delete("21")
    photos.put("05", photo_of(5))
    assert list(photos.page({"owner": "ann"}, order_by="-taken")) == [b"22", b"20", b"05", b"04", b"02", b"01"]
    assert photos.count({"tags": "tag 1"}) == 3


def raises(kind, function, *arguments, **options):
    try:
        function(*arguments, **options)
    except kind:
        return True
    return False


@dataclass
class Seat:
    row: str
    number: int


@dataclass
class Booking:
    seats: list[Seat]


SEAT_INDEX = ("seats.row", "seats.number")


def write_index_of_one_list(db):
    """Release 1.0 has an entry for each combination of a row and a number, also for those of different seats."""
    bookings = db.documents("bookings/", Booking)
    bookings.create_index(SEAT_INDEX, unique=True)
    bookings.put("pair", Booking([Seat("A", 1), Seat("B", 2)]))
    bookings.put("other pair", Booking([Seat("C", 3), Seat("D", 4)]))


def find_index_of_one_list(db, _):
    bookings = db.documents("bookings/", Booking)

    def holders(row, number):
        return list(bookings.find(**dict(zip(SEAT_INDEX, (row, number), strict=True))))

    assert (holders("B", 2), holders("C", 3)) == ([b"pair"], [b"other pair"])
    assert raises(kvstore.errors.DuplicateValue, bookings.put, "late", Booking([Seat("A", 1)]))

    # No entry may outlast its document, whichever combinations it had.
    bookings.delete("pair")
    assert {key for _, key in db.scan("bookings/index/")} == {b"other pair"}
    bookings.put("late", Booking([Seat("A", 2)]))

    bookings.create_index(SEAT_INDEX, unique=True)
    assert (holders("A", 2), holders("D", 4), holders("A", 1)) == ([b"late"], [b"other pair"], [])
    assert raises(kvstore.errors.DuplicateValue, bookings.put, "later", Booking([Seat("D", 4)]))


def write_dead_letters(db):
    jobs = db.queue("thumbnails")
    ids = []
    for name in ("cat.bmp", "dog.bmp"):
        ids.append(jobs.put(name.encode()))
        jobs.take(timeout=60).reject(f"unknown format of {name}")
    return ids


def find_dead_letters(db, ids):
    jobs = db.queue("thumbnails")
    letters = {
        each.id: (each.value, each.attempts, each.error, each.failed_at.year) for each in jobs.list_dead_letters()
    }
    cat, dog = ids
    assert letters == {
        cat: (b"cat.bmp", 1, "unknown format of cat.bmp", 2025),
        dog: (b"dog.bmp", 1, "unknown format of dog.bmp", 2025),
    }

    assert jobs.discard(dog) and jobs.requeue(cat)
    with jobs.take(timeout=60) as job:
        assert (job.id, job.value) == (cat, b"cat.bmp")
    assert jobs.list_dead_letters() == []


FOLDED_ITEMS = {f"item {number}": number for number in range(70)}
"""More than a key keeps as siblings."""


def write_fold(db, mode):
    db.create_keyspace(f"{mode}-folds", mode=mode, partitions=1, conflicts="merge:json-union@1")
    space = db.keyspace(f"{mode}-folds")
    first, *_ = (space.put("cart", json.dumps({item: number}).encode()) for item, number in FOLDED_ITEMS.items())
    return str(first)


def find_fold(db, first, mode):
    space = db.keyspace(f"{mode}-folds")
    assert json.loads(space.get("cart")) == FOLDED_ITEMS

    # Only the stored names of the fold's parts tell that this context covers one of them.
    assert raises(kvstore.errors.PreconditionFailed, space.delete, "cart", context=kvstore.Version.parse(first))
    space.put("cart", b'{"today": 1}', context=space.read("cart"))
    assert json.loads(space.get("cart")) == {"today": 1}


class Feature(NamedTuple):
    since: str
    """The first release that has it."""
    write: Callable
    find: Callable


def in_mode(mode, since, write, find):
    return Feature(since, partial(write, mode=mode), partial(find, mode=mode))


FEATURES = {
    "values": Feature("0.1", write_values, find_values),
    "values that expire": Feature("0.1", write_brief, find_brief),
    "the past": Feature("0.1", write_past, find_past),
    "transactions": Feature("0.1", write_transactions, find_transactions),
    "a counter with a leader": Feature("0.1", write_counter, find_counter),
    "siblings without a leader": in_mode("leaderless", "0.1", write_siblings, find_siblings),
    "siblings with several leaders": in_mode("multileader", "0.1", write_siblings, find_siblings),
    "values that merge": Feature("0.1", write_merging, find_merging),
    "a merge function": Feature("0.1", write_function, find_function),
    "a session": Feature("0.1", write_session, find_session),
    "a session with several leaders": Feature("0.1", write_causal_session, find_causal_session),
    **{f"a {mode} cursor": in_mode(mode, "0.1", write_cursor, find_cursor) for mode in MODES},
    **{f"a {mode} consumer group": in_mode(mode, "0.1", write_group, find_group) for mode in MODES},
    "documents and hashes": Feature("0.2", write_documents, find_documents),
    "hash tags": Feature("0.3", write_tagged, find_tagged),
    "a leaderless split": in_mode("leaderless", "0.3", write_split, find_split),
    "a multileader split": in_mode("multileader", "0.3", write_split, find_split),
    "a leaderless transaction": Feature("0.4", write_leaderless_transaction, find_leaderless_transaction),
    "a queue": Feature("0.4", write_queue, find_queue),
    "CRDTs that expire": Feature("0.5", write_expiring_crdts, find_expiring_crdts),
    "changed expiries": Feature("0.5", write_changed_expiries, find_changed_expiries),
    "a counter that was deleted in part": Feature("0.6", write_billed_counter, find_billed_counter),
    "a leader split": in_mode("leader", "0.9", write_split, find_split),
    "ordered indexes and cursors of pages": Feature("1.0", write_ordered_indexes, find_ordered_indexes),
    "a compound index of one list": Feature("1.0", write_index_of_one_list, find_index_of_one_list),
    "dead letters": Feature("1.0", write_dead_letters, find_dead_letters),
    **{f"a {mode} fold": in_mode(mode, "1.0", write_fold, find_fold) for mode in MODES[1:]},
}


FINDS_BEFORE_LOG_IDS = {"a leaderless cursor": find_ended_cursor, "a leaderless consumer group": find_group_after_a_gap}
"""A leaderless position from before 0.4 does not say which log it has read, so a watch reports a gap."""


def is_at_least(release, other):
    return [*map(int, release.split("."))] >= [*map(int, other.split("."))]


def write_features(db, release):
    """Write everything that the release has, and return the facts of each feature."""
    return {name: feature.write(db) for name, feature in FEATURES.items() if is_at_least(release, feature.since)}


def find_features(db, facts, release):
    exceptions = {} if is_at_least(release, "0.4") else FINDS_BEFORE_LOG_IDS
    for name, reported in facts.items():
        try:
            exceptions.get(name, FEATURES[name].find)(db, reported)
        except Exception as error:
            error.add_note(f"in the feature {name!r}")
            raise


# ── feeds that only a consumer group keeps ───────────────────────────────────────────────────────────────────────────

SHORT_LOGS = {
    "raft": {"log_entries_max": 16},
    "leaderless": {"log_bytes_max": 1024},
    "multileader": {"log_bytes_max": 1024},
}
UNREAD = {b"mail:%03d" % number: b"text" * 50 for number in range(100)}
"""Far more than such logs keep."""


def write_held_feeds(db):
    """Leave a group behind in each mode. Return a cursor of the same age, in a keyspace that keeps it for a day."""
    for mode in MODES:
        write_group(db, mode)
    db.create_keyspace("unheld", partitions=1, feed_retention="1d")  # the last one, so a node trims it last
    with db.keyspace("unheld").watch() as events:
        cursor = events.cursor

    for key, value in UNREAD.items():
        for name in ("unheld", *(f"{mode}-mail" for mode in MODES)):
            db.keyspace(name).put(key, value)
    return cursor


# ── the whole content ────────────────────────────────────────────────────────────────────────────────────────────────


def content_of(db):
    """Return the mode and the keys of each keyspace as JSON values. Consumer groups are features of their own."""
    keyspaces = [each for each in db.list_keyspaces() if each.name != "watch-groups"]
    return {each.name: {"mode": each.mode, "keys": keys_of(db.keyspace(each.name))} for each in keyspaces}


def keys_of(space):
    """Return the values, expiry and version of each key."""
    return {
        record.key.decode("latin-1"): {
            "values": sorted(text_of(each.value) for each in record.concurrent) or [text_of(record.value)],
            "expires": record.expires and record.expires.isoformat(),
            "version": str(record.version),
        }
        for record in space.scan_records()
    }


def differences(found, stored, *, is_restored=False, path=()):
    """Return where two contents differ. A restore gives every key a new version."""
    if isinstance(found, dict) and isinstance(stored, dict):
        return [
            difference
            for name in sorted(found.keys() | stored.keys())
            for difference in differences(
                found.get(name), stored.get(name), is_restored=is_restored, path=(*path, name)
            )
        ]

    if path[-1] == "version":  # the tokens of one version may differ between releases
        is_same = is_restored or kvstore.Version.parse(found) == kvstore.Version.parse(stored)
    else:
        is_same = found == stored
    return [] if is_same else [(path, found, stored)]


def text_of(value):
    """Like `repr`, but without the order of sets and maps."""
    if isinstance(value, set | frozenset):
        return repr(sorted(map(text_of, value)))
    if isinstance(value, dict):
        return repr(sorted((text_of(key), text_of(each)) for key, each in value.items()))
    return repr(value)


# ── backups and offline leaders ──────────────────────────────────────────────────────────────────────────────────────


def write_users(db):
    db.access.add_role("owners")
    db.access.grant("owners", "admin", None)
    db.access.add_user("ada", "the password of ada", roles=["owners"])
    return db.access.create_token("ada")


def write_between_backups(db, release, turn):
    """Add, change and delete keys in every mode, beside those of the features."""
    for mode in MODES:
        space = db.keyspace("default" if mode == "leader" else mode)
        space.put(f"added:{turn}", b"new")
        space.delete(f"added:{turn - 1}")
        seen = {} if mode == "leader" else {"context": space.read("replaced")}
        space.put("replaced", b"%d" % turn, ttl=TEN_YEARS_S, **seen)

    for mode in MODES[1:]:
        space = db.keyspace(f"{mode}-crdt")
        space.counter("turns").add(turn)
        space.set("seen turns").add(turn)
        if is_at_least(release, "0.5"):
            space.expire("seen turns", TEN_YEARS_S - turn)


OFFLINE_KEYSPACES = {"till": {"conflicts": "crdt"}, "notes": {"conflicts": "siblings"}, "prices": {"conflicts": "lww"}}
OFFLINE_PREFIXES = {"till": "", "notes": "shop:", "prices": ""}


def write_before_join(db, release):
    for name, settings in OFFLINE_KEYSPACES.items():
        db.create_keyspace(name, mode="multileader", partitions=1, **settings)
    db.keyspace("notes").put_many({"shop:lunch": b"soup", "shop:old": b"done", "office:lunch": b"salad"})
    db.keyspace("prices").put("tea", b"2")
    db.keyspace("till").counter("sold").add(5)
    if is_at_least(release, "0.5"):
        db.keyspace("till").increment("limit", 1, ttl=TEN_YEARS_S)


def write_unsent(own, release):
    """The writes of an offline leader whose cluster is down."""
    notes, till = own.keyspace("notes"), own.keyspace("till")
    notes.put("shop:lunch", b"pizza", context=notes.read("shop:lunch"))
    notes.delete("shop:old", context=notes.read("shop:old"))
    own.keyspace("prices").put("tea", b"3")
    till.counter("sold").add(100)
    till.set("cart").add("tea")
    if is_at_least(release, "0.5"):
        till.increment("limit", 2)
        till.increment("offline limit", 3, ttl=TEN_YEARS_S)


def write_unreceived(db):
    """The writes of a cluster whose offline leader is away."""
    notes = db.keyspace("notes")
    notes.put("shop:lunch", b"sushi", context=notes.read("shop:lunch"))
    db.keyspace("till").counter("sold").add(10)
