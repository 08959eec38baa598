"""The photo service as event sourcing: concurrent writers, a killed leader, snapshots, projections and time travel."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import ClassVar

import click
import msgspec
import photos
from event_store import EventStore, KeyFolder, VersionConflict, retry

import kvstore
from kvstore.testing import LocalCluster

KEYSPACE = "photo-events"
WRITERS = 4
DELETE_EVERY = 5


class Registered(msgspec.Struct, tag=True):
    account_name: str
    email: str


class Uploaded(msgspec.Struct, tag=True):
    path: str
    number: int
    """1 for the first upload of the account. Only the expected version keeps two writers from using the same."""


class Tagged(msgspec.Struct, tag=True):
    path: str
    tag: str


class Deleted(msgspec.Struct, tag=True):
    path: str


Event = Registered | Uploaded | Tagged | Deleted
Store = EventStore[Event]


class Account(msgspec.Struct):
    """The state from which commands decide."""

    NAME: ClassVar[str] = "account"
    email: str = ""
    uploads: int = 0
    numbers: dict[str, int] = {}

    def apply(self, event: Event) -> None:
        match event:
            case Registered(_, email):
                self.email = email
            case Uploaded(path, number):
                self.uploads, self.numbers[path] = self.uploads + 1, number
            case Deleted(path):
                del self.numbers[path]


class TagsWithBug(msgspec.Struct):
    """The first release of a projection. It ignores deletions."""

    NAME: ClassVar[str] = "tags"
    by_path: dict[str, list[str]] = {}

    def apply(self, event: Event) -> None:
        if isinstance(event, Tagged):
            self.by_path.setdefault(event.path, []).append(event.tag)


class Tags(TagsWithBug):
    def apply(self, event: Event) -> None:
        super().apply(event)
        if isinstance(event, Deleted):
            self.by_path.pop(event.path, None)


async def count_tags(store: Store) -> Counter[str]:
    """Add up the stored parts of all persons. A stored sum would keep the share of an erased person."""
    return Counter([tag async for part in store.states(Tags) for tags in part.by_path.values() for tag in tags])


async def register(store: Store, data: photos.DataSet) -> None:
    for user in data.users():
        await retry(partial(store.append, user.user_id, 0, [Registered(user.account_name, user.email)], "register"))


async def upload(store: Store, data: photos.DataSet, halfway: Callable[[], None] = lambda: None) -> int:
    """Upload all photos with concurrent writers. Return the number of conflicts."""
    tags, waiting, decisions = defaultdict(list), data.photos(), 0
    for each in data.tags():
        tags[each.photo_id].append(each.tag)

    def decide(photo: photos.Photo, account: Account) -> list[Event]:
        nonlocal decisions
        decisions += 1
        return [Uploaded(photo.path, account.uploads + 1), *(Tagged(photo.path, tag) for tag in tags[photo.photo_id])]

    async def writer() -> None:
        for photo in waiting:
            if photo.photo_id == data.photo_count // 2:
                halfway()
            await store.execute(Account, photo.user_id, partial(decide, photo))

    await asyncio.gather(*(writer() for _ in range(WRITERS)))
    return decisions - data.photo_count


def delete(path: str, account: Account) -> list[Event]:
    if path not in account.numbers:
        raise LookupError("the account has no such photo")
    return [Deleted(path)]


def check(is_true: bool, claim: str) -> None:
    if not is_true:
        raise click.ClickException(f"not true: {claim}")
    print(f"   ok: {claim}")


def expected_tags(data: photos.DataSet, kept: Iterable[photos.Photo]) -> Counter[str]:
    ids = {photo.photo_id for photo in kept}
    return Counter(each.tag for each in data.tags() if each.photo_id in ids)


async def show_appends(store: Store, data: photos.DataSet, kill_leader: Callable[[], None]) -> None:
    print(f"1. {WRITERS} writers upload {data.photo_count} photos to {data.user_count} accounts")
    await register(store, data)
    conflicts = await upload(store, data, kill_leader)
    print(f"   {conflicts} appends found another version than expected, and were decided again")
    accounts = [(await store.load(Account, user.user_id)).state for user in data.users()]
    stored = sorted((person, path) for person, account in enumerate(accounts) for path in account.numbers)
    check(stored == sorted((each.user_id, each.path) for each in data.photos()), "each photo is in its account")
    numbered = all(sorted(each.numbers.values()) == list(range(1, each.uploads + 1)) for each in accounts)
    check(numbered, "the uploads of each account are numbered 1, 2, 3, ..., each once")

    print("2. A writer that got no answer repeats its append")
    user = next(data.users())
    events = [Registered(user.account_name, user.email)]
    check(await store.append(user.user_id, 0, events, "register") == 1, "the same command gets version 1 again")
    try:
        await store.append(user.user_id, 0, events, "another command")
    except VersionConflict as conflict:
        print(f"   another command gets VersionConflict: {conflict}")
    else:
        raise click.ClickException("an append with an old version was accepted")


async def show_views(store: Store, data: photos.DataSet) -> None:
    before, deleted = datetime.now(UTC), list(data.photos())[::DELETE_EVERY]
    kept = [photo for photo in data.photos() if photo.photo_id % DELETE_EVERY]
    print(f"3. {len(deleted)} photos are deleted, which the projection of tags ignores")
    await store.catch_up(Account)
    await store.catch_up(TagsWithBug)
    for photo in deleted:
        await store.execute(Account, photo.user_id, partial(delete, photo.path))
    await store.catch_up(TagsWithBug)
    print(f"   with the bug: {(await count_tags(store)).most_common(3)}")
    await store.rebuild(Tags)
    counts = await count_tags(store)
    print(f"   rebuilt:      {counts.most_common(3)}")
    check(counts == expected_tags(data, kept), "the counts are those of the remaining photos")

    print(f"4. Snapshots and time travel, in the account {photos.FIRST_ACCOUNT}")
    now, replayed = await store.load(Account, 0), Account()
    for commit in await store.commits(0):
        for event in commit.events:
            replayed.apply(event)
    check(now.state == replayed, f"the snapshot and the commits after it equal a replay of all {now.version} commits")
    first, earlier = await store.load(Account, 0, version=1), await store.load(Account, 0, time=before)
    for name, then in ("registered", first), ("before the deletions", earlier), ("now", now):
        print(f"   {name + ':':21} version {then.version}, {len(then.state.numbers)} photos")
    paths = [{each.path for each in some if each.user_id == 0} for some in ([], data.photos(), kept)]
    check([set(then.state.numbers) for then in (first, earlier, now)] == paths, "these are the photos of each time")


async def run(db: kvstore.AsyncClient, data: photos.DataSet, kill: Callable[[str], None] | None = None) -> None:
    await db.create_keyspace(KEYSPACE, partitions=4)  # fails if it exists, so only this run's keyspace is dropped
    try:
        with TemporaryDirectory() as folder:
            store = await Store.open(db.keyspace(KEYSPACE), KeyFolder(Path(folder)), Event)
            leader = (await store.db.write("start", b"")).receipt.node

            def kill_leader() -> None:
                if kill:
                    kill(leader)
                    print(f"   killed {leader}, the leader of a partition")

            await show_appends(store, data, kill_leader)
            await show_views(store, data)
    finally:
        await db.drop_keyspace(KEYSPACE)


async def run_at(url: str, data: photos.DataSet) -> None:
    async with kvstore.AsyncClient(url) as db:
        await run(db, data)


@click.command(help=__doc__)
@click.option("--photos", "count", type=click.IntRange(min=10), default=1000, show_default=True)
@click.option("--url", help=f"Use this cluster, and kill no node. Creates the keyspace {KEYSPACE}, and drops it.")
def main(count: int, url: str | None) -> None:
    try:
        if url:
            asyncio.run(run_at(url, photos.DataSet(count)))
        else:
            with LocalCluster() as cluster:
                cluster.run(run(cluster.async_client(), photos.DataSet(count), cluster.kill), patience="24h")
    except kvstore.errors.KvError as error:
        raise click.ClickException(f"{error.code}: {error}") from None


if __name__ == "__main__":
    main()
