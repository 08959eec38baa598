"""Erase one person from the event store, and search the files, logs and backups of the cluster for what is left.

The search reads every byte of the data directories, the logs at level debug, both backups and the key folder; none of
them is compressed. It looks for the account name, the e-mail address, up to 20 photo paths and the key, in several
encodings. There is no --url, because the script stops the nodes and reads their files.
"""

import json
import os
import re
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import photos
from event_store import KEY_BYTES, Erased, KeyFolder, log_key, view_key
from events import KEYSPACE, Account, Event, Store, Tags, check, count_tags, expected_tags, register, upload
from google.protobuf.text_encoding import CEscape

import kvstore
from kvstore.testing import LocalCluster

PERSON = 0
PATHS_MAX = 20
NODES, LOGS, OLD_BACKUP, NEW_BACKUP, KEYS = "node data", "node logs", "old backup", "new backup", "key folder"
TEXT, KEY = "the person's plain text", "the person's key"
COMMIT, SNAPSHOTS = "the person's first commit", "the person's snapshots"
CONTROL_TEXT, CONTROL_KEY, CONTROL_NAME = "control: a plain value", "control: a key in the store", "control: a name"

Secrets = Mapping[str, Iterable[bytes]]
Found = dict[str, set[str]]


def encodings(secret: bytes) -> set[bytes]:
    """Return the forms in which storage, JSON, protobuf and log messages write bytes."""
    forms = {secret, secret.hex().encode(), secret.hex().upper().encode(), CEscape(secret, False).encode()}
    forms |= {repr(b'"' + secret)[3:-1].encode(), repr(secret)[2:-1].encode()}  # with and without escaped quotes
    forms |= {json.dumps(form.decode())[1:-1].encode() for form in forms - {secret}}  # in a log with format json
    for skipped in range(3):  # base64 encodes groups of three bytes, which can begin anywhere in the secret
        groups = secret[skipped : len(secret) - (len(secret) - skipped) % 3]
        forms |= {b64encode(groups), urlsafe_b64encode(groups)}
    return forms


def patterns(secret: bytes) -> set[bytes]:
    """Search for a long secret by halves: if it is split between two pages or files, one half is whole."""
    middle = len(secret) // 2
    return encodings(secret) if len(secret) < KEY_BYTES else encodings(secret[:middle]) | encodings(secret[middle:])


def search(places: Mapping[str, Iterable[Path]], secrets: Secrets) -> Found:
    """Read all bytes of the files, free pages included. Return the places that have each kind of secret."""
    wanted = {name: {form for secret in some for form in patterns(secret)} for name, some in secrets.items()}
    found: Found = {name: set() for name in secrets}
    for place, files in places.items():
        for file in files:
            content = re.sub(b"\0" * 64 + b"+", b"\0" * 64, file.read_bytes())  # preallocated space
            for name, forms in wanted.items():
                if any(form in content for form in forms):
                    found[name].add(place)
    return found


def files_in(*folders: Path) -> list[Path]:
    return [path for folder in folders for path in folder.rglob("*") if path.is_file()]


def search_everywhere(cluster: LocalCluster, folder: Path, secrets: Secrets) -> Found:
    data = files_in(*map(cluster.processes.data_path, cluster.nodes))
    places = {NODES: data, LOGS: [file for file in files_in(cluster.processes.folder) if file not in data]}
    places |= {place: files for place in (OLD_BACKUP, NEW_BACKUP, KEYS) if (files := files_in(folder / place))}
    found = search(places, secrets)
    sizes = [f"{sum(file.stat().st_size for file in files) / 1000:,.0f} kB" for files in places.values()]
    rows = {name: ["found" if place in where else "-" for place in places] for name, where in found.items()}
    for name, cells in ("", list(places)), ("searched", sizes), *rows.items():
        print(f"   {name:28}" + "".join(f"{cell:>13}" for cell in cells))
    return found


async def fill(db: kvstore.AsyncClient, store: Store, data: photos.DataSet, folder: Path) -> Secrets:
    """Write events, views and controls, and back them up. Return what to search for."""
    await register(store, data)
    await upload(store, data)
    await store.catch_up(Account)
    await store.catch_up(Tags)
    user = next(data.users())
    paths = [photo.path for photo in data.photos() if photo.user_id == PERSON]
    texts = [user.account_name, user.email, *paths[:: len(paths) // PATHS_MAX + 1]]
    controls = {CONTROL_TEXT: b"control@example.org", CONTROL_KEY: os.urandom(KEY_BYTES)}
    await store.db.put_many(controls)
    await db.backup(folder / OLD_BACKUP)
    return {
        TEXT: [text.encode() for text in texts],
        KEY: [store.keys.read(PERSON)],
        COMMIT: [await store.db.get(log_key(PERSON, 1), b"")],
        SNAPSHOTS: [await store.db.get(view_key(view, PERSON), b"") for view in (Account, Tags)],
        **{name: [value] for name, value in controls.items()},
        CONTROL_NAME: [KEYSPACE.encode()],
    }


async def erase(db: kvstore.AsyncClient, store: Store, folder: Path) -> None:
    await store.erase(PERSON)
    await store.db.delete_range("control: ")
    await db.backup(folder / NEW_BACKUP)


async def check_erased(store: Store, data: photos.DataSet) -> None:
    for call in store.load(Account, PERSON, version=1), store.append(PERSON, 0, [], "again"):
        try:
            await call
        except Erased:
            continue
        raise click.ClickException("the stream of the erased person can be used")
    print("   ok: time travel and append raise Erased")
    others = expected_tags(data, (photo for photo in data.photos() if photo.user_id != PERSON))
    stored = await count_tags(store)
    await store.rebuild(Tags)
    check(stored == others == await count_tags(store), "the tags, stored and rebuilt, are those of all other persons")


def run(cluster: LocalCluster, data: photos.DataSet, folder: Path) -> None:
    db, keys = cluster.async_client(), KeyFolder(folder / KEYS)
    cluster.run(db.create_keyspace(KEYSPACE, partitions=4))
    store = cluster.run(Store.open(db.keyspace(KEYSPACE), keys, Event))
    print(f"1. Store {data.photo_count} photos of {data.user_count} persons, and two controls. Back up, and search")
    secrets = cluster.run(fill(db, store, data, folder))
    found = search_everywhere(cluster, folder, secrets)
    stored = all(found[name] >= {NODES, OLD_BACKUP} for name in (COMMIT, SNAPSHOTS, CONTROL_TEXT, CONTROL_KEY))
    check(stored and LOGS in found[CONTROL_NAME], "the search finds ciphertext and controls")
    check(found[KEY] == {KEYS} and not found[TEXT], "the key is only in the key folder, the plain text nowhere")

    print(f"2. Erase {photos.FIRST_ACCOUNT}, delete the controls, and back up again")
    cluster.run(erase(db, store, folder))
    cluster.run(check_erased(store, data))

    print("3. Restore the old backup")
    cluster.run(db.restore(folder / OLD_BACKUP, keyspaces=[KEYSPACE], rename="restored"))
    restored = cluster.run(Store.open(db.keyspace("restored"), keys, Event))
    check(cluster.run(restored.db.exists(log_key(PERSON, 1))), "the person's encrypted commits are back")
    cluster.run(check_erased(restored, data))

    print("4. Stop the nodes, and search again")
    for node in cluster.nodes:
        cluster.stop(node)
    found = search_everywhere(cluster, folder, secrets)
    check(OLD_BACKUP in found[CONTROL_KEY], "a key that was kept in the store has survived its deletion")
    check(not found[KEY] and not found[TEXT], "the person's key and plain text are nowhere")


@click.command(help=__doc__)
@click.option("--photos", "count", type=click.IntRange(40, 5000), default=500, show_default=True)
def main(count: int) -> None:
    with TemporaryDirectory() as folder, LocalCluster(settings={"log": {"level": "debug"}}) as cluster:
        run(cluster, photos.DataSet(count), Path(folder))


if __name__ == "__main__":
    main()
