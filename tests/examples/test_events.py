"""The scripts about events on real processes, their rights, and the search that shows an erasure."""

import json
from base64 import b64encode, urlsafe_b64encode
from random import Random

import pytest
from click.testing import CliRunner
from google.protobuf.wrappers_pb2 import BytesValue

from kvstore.core.errors import PermissionDenied
from kvstore.testing import LocalCluster
from tests.support.examples.scripts import import_script, run_script

erasure, event_store, events = map(import_script, ("erasure", "event_store", "events"))

WRITERS = {
    "raw": lambda data: data,
    "hex": lambda data: data.hex().encode(),
    "upper hex": lambda data: data.hex().upper().encode(),
    "base64": b64encode,
    "base64url": urlsafe_b64encode,
    "repr": lambda data: repr(data).encode(),
    "repr in a JSON log": lambda data: json.dumps(repr(data)).encode(),
    "protobuf text": lambda data: str(BytesValue(value=data)).encode(),
}


@pytest.mark.parametrize("form", WRITERS)
def test_the_search_finds_a_key_in_any_form_and_position(tmp_path, form):
    random, file = Random(form), tmp_path / "file"
    for before in range(12):
        key = b"".join(random.randbytes(15) + b"'" for _ in range(2))
        written = WRITERS[form](b'"' * before + key + b"end")
        file.write_bytes(bytes(1000) + written + bytes(1000))
        assert erasure.search({"here": [file]}, {"key": [key], "other": [key[::-1]]}) == {
            "key": {"here"},
            "other": set(),
        }


def test_the_search_finds_a_key_that_is_split(tmp_path):
    key, file = Random(0).randbytes(32), tmp_path / "file"
    for split in range(32):
        file.write_bytes(key[:split] + b"page header" + key[split:])
        assert erasure.search({"here": [file]}, {"key": [key]}) == {"key": {"here"}}


@pytest.mark.heavy
@pytest.mark.cluster
@pytest.mark.program("events")
def test_the_service_survives_a_killed_leader():
    printed = run_script("events", "--photos", 120)
    assert "killed n" in printed and printed.count("ok: ") == 6


@pytest.mark.heavy
@pytest.mark.cluster
@pytest.mark.program("erasure")
def test_an_erasure_leaves_neither_key_nor_text():
    assert run_script("erasure", "--photos", 60).endswith("ok: the person's key and plain text are nowhere\n")


@pytest.mark.heavy
@pytest.mark.cluster
def test_the_search_objects_to_a_key_that_was_in_the_store_for_a_moment(monkeypatch):
    erase = events.EventStore.erase

    async def leak_and_erase(store, person):
        await store.db.put("key", b64encode(b"v1" + store.keys.read(person)))
        await store.db.delete("key")
        await erase(store, person)

    monkeypatch.setattr(events.EventStore, "erase", leak_and_erase)
    result = CliRunner().invoke(erasure.main, ["--photos", "40"])
    assert result.exit_code == 1 and "not true: the person's key and plain text are nowhere" in result.output


@pytest.mark.heavy
@pytest.mark.cluster
def test_rights(tmp_path):
    (tmp_path / "password").write_text("of root")
    with LocalCluster(1, settings={"auth": {"root_password_file": str(tmp_path / "password")}}) as cluster:
        root = cluster.client()
        grants = {
            "demo": [("admin", events.KEYSPACE, "")],
            "writer": [(["read", "write"], "default", "log/"), (["read", "write"], "default", "view/")],
            "projector": [("read", "default", "log/"), (["read", "write"], "default", "view/")],
            "eraser": [(["read", "write"], "default", "")],
        }
        for name, its in grants.items():
            root.access.add_role(name)
            for grant in its:
                root.access.grant(name, *grant)
            root.access.add_user(name, "secret", roles=[name])
        cluster.run(use_rights(cluster, event_store.KeyFolder(tmp_path / "keys")))

        def run_as(user):
            url = cluster.url.replace("kv://", f"kv://{user}:secret@")
            return CliRunner().invoke(events.main, ["--photos", "20", "--url", url])

        assert "PermissionDenied" in run_as("writer").output
        assert run_as("demo").exit_code == 0
        root.create_keyspace(events.KEYSPACE)
        root.keyspace(events.KEYSPACE).put("mine", b"1")
        assert "KeyspaceExists" in run_as("demo").output and root.keyspace(events.KEYSPACE).get("mine") == b"1"


async def use_rights(cluster, keys):
    writer, projector, eraser = [
        await events.Store.open(cluster.async_client(user=user, password="secret"), keys, events.Event)
        for user in ("writer", "projector", "eraser")
    ]
    await writer.execute(events.Account, 1, lambda _: [events.Registered("ada", "ada@example.com")])
    for call in projector.append(1, 1, [events.Deleted("/1.jpg")], "delete"), projector.erase(1), writer.erase(1):
        with pytest.raises(PermissionDenied):
            await call
    await projector.rebuild(events.Account)
    assert [state.email async for state in projector.states(events.Account)] == ["ada@example.com"]
    await eraser.erase(1)
    with pytest.raises(event_store.Erased):
        await writer.load(events.Account, 1)
