"""The lambda architecture on real processes: with kill -9, and with users and rights."""

import asyncio

import pytest

from kvstore.core.errors import PermissionDenied
from kvstore.testing import LocalCluster
from tests.support.examples.scripts import import_script, modes_of, run_script

pytest.importorskip("duckdb")
pytest.importorskip("pyarrow")
pytestmark = [pytest.mark.heavy, pytest.mark.cluster]
layers = import_script("lambda_layers")


@pytest.fixture(scope="module")
def locked(tmp_path_factory):
    file = tmp_path_factory.mktemp("locked") / "password"
    file.write_text("root-secret")
    with LocalCluster(nodes=1, settings={"auth": {"root_password_file": str(file)}}) as cluster:
        yield cluster


def add_user(cluster, name, *grants):
    access = cluster.client().access
    access.add_role(name)
    for rights, keyspace in grants:
        access.grant(name, rights, keyspace)
    access.add_user(name, "secret", roles=[name])
    return cluster.async_client(user=name, password="secret")


@pytest.mark.parametrize("mode", modes_of("lambda_architecture"))
def test_counts_are_right_after_the_consumer_the_batch_job_and_the_leader_were_killed(mode):
    printed = run_script("lambda_architecture", "--photos", 400, "--mode", mode)
    assert "and of the leader" in printed and "LockLost" in printed and "served counts equal" in printed


def test_the_script_uses_an_existing_cluster_and_leaves_its_keyspaces_alone(locked):
    add_user(locked, "ada", ("admin", "lambda-tags"), ("admin", "lambda-serving"))
    arguments = "lambda_architecture", "--photos", 300, "--url", locked.url.replace("kv://", "kv://ada:secret@")
    assert "served counts equal" in run_script(*arguments)
    root = locked.client()
    root.create_keyspace("lambda-serving")
    with pytest.raises(AssertionError, match="KeyspaceExists"):
        run_script(*arguments)
    assert {each.name for each in root.list_keyspaces() if each.name.startswith("lambda")} == {"lambda-serving"}


def test_each_layer_needs_its_rights_and_no_more(locked, tmp_path):
    root = locked.client()
    root.create_keyspace("views")
    root.put_many({layers.TagEvent(seconds, 1, "cat").key: b"" for seconds in (1, 100)})
    job = add_user(locked, "job", ("read", "default"), (["read", "write"], "views"))
    reader = add_user(locked, "reader", ("read", "views"))
    outsider = add_user(locked, "outsider", (["read", "write"], "views"))
    auditor = add_user(locked, "auditor", ("read", "default"), ("read", "views"))

    async def scenario():
        views = job.keyspace("views")
        consumer = asyncio.ensure_future(layers.consume(job, views, 2))
        while not (await views.space(codec=layers.CHECKPOINT).get("checkpoint", layers.Checkpoint())).closed:
            assert not consumer.done(), consumer.result()
            await asyncio.sleep(0.1)
        consumer.cancel()
        await layers.publish_batch(views, await layers.prepare_batch(job, views, tmp_path, 2))
        served = await layers.serve(reader.keyspace("views"))
        assert [(row["cat"].count, row["cat"].layer) for row in served.values()] == [(1, "batch"), (1, "speed")]
        for db in (outsider, auditor):
            with pytest.raises(PermissionDenied):
                await layers.consume(db, db.keyspace("views"), 2)
            with pytest.raises(PermissionDenied):
                await layers.prepare_batch(db, db.keyspace("views"), tmp_path, 2)

    locked.run(scenario(), patience=60)
