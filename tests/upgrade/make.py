"""Freezes what the releases store, by running the releases themselves: `python -m tests.upgrade.make NAME …`.

NAME is an archive below `data`, such as `releases/1.0`. Only this program needs the history of git. Archives are made
once: after a release, add it to `archives.RELEASES`, and make only its archive.

The releases run with a clock in the past, so that a test finds their data as aged on its first day as years later.
"""

import json
import shutil
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.local.cluster import ProcessCluster
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.releases import ReleasedProgram
from tests.upgrade import fixtures
from tests.upgrade.archives import CONVERTED_FOR, DATA, ENDS, RELEASES, pack
from tests.upgrade.fixtures import FACTS, OFFLINE_PREFIXES, SHORT_LOGS, is_at_least

BEGINNING = datetime(2025, 1, 1, tzinfo=UTC)
SHIFT_S = round(BEGINNING.timestamp() - time.time())
HOUR_S = 3_600
HOLD_PASSES_S = 130
"""A new group holds the whole feed until the second pass over its positions."""
SHIFTED_CLOCK = """
import sys, time, types
import grpc.aio  # keeps the real module, because its core compares deadlines with the real clock
shifted = sys.modules["time"] = types.ModuleType("time")
vars(shifted).update(vars(time))
shifted.time_ns = lambda: time.time_ns() + {seconds} * 10**9
shifted.time = lambda: time.time() + {seconds}
"""


class Release:
    """Starts the nodes and programs of a release."""

    def __init__(self, name, tree):
        self.name, self.tree = name, tree
        self.node_command = node_command(tree)
        self.set_clock(hours=0)

    def set_clock(self, hours):
        """Let the processes that start from now on run so long after the beginning."""
        (self.tree / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(seconds=SHIFT_S + hours * HOUR_S), "utf-8")

    @contextmanager
    def program(self, *statements):
        """Yield a program that has the names of `fixtures.py`, and `release`. It ends by a kill."""
        with closing(Program(self.tree)) as program:
            program.run(f"exec(open({fixtures.__file__!r}, encoding='utf-8').read())", f"release = {self.name!r}")
            program.run(*statements)
            yield program

    def client(self, cluster):
        return self.program(f"db = kvstore.Client('{cluster.url}?zone=z1', timeout=60)")

    def cluster(self, nodes=3, settings=None):
        return ProcessCluster.create(Topology.plain(nodes, "stage", settings), command=self.node_command)

    def start(self, cluster, nodes=None):
        for node in nodes or cluster.nodes:
            cluster.start(node, wait=False, command=self.node_command)
        cluster.wait_ready()


class Program(ReleasedProgram):
    def value_of(self, expression):
        with tempfile.NamedTemporaryFile("r", encoding="utf-8") as file:
            self.run(f"with open({file.name!r}, 'w', encoding='utf-8') as file: json.dump({expression}, file)")
            return json.load(file)


@contextmanager
def released(name):
    with checkout(RELEASES[name]) as tree:
        yield Release(name, tree)


def save_facts(folder, facts):
    (folder / FACTS).write_text(json.dumps(facts), "utf-8")


def copy_nodes(cluster, folder):
    for node in cluster.nodes:
        shutil.copytree(cluster.data_path(node), folder / node)


def stop(cluster):
    for node in cluster.nodes:
        cluster.begin_stop(node)
    assert wait_until(lambda: all(cluster.state(node) == "stopped" for node in cluster.nodes), 60)


# ── one archive for each release ─────────────────────────────────────────────────────────────────────────────────────


def make_release(name, folder):
    """`stopped` and `killed` are embedded databases. `cluster` was killed, and has `backups` and a leader `offline`."""
    with released(name) as release:
        for end in ENDS:
            make_embedded(release, folder / end, end)
        release.set_clock(hours=0)
        make_cluster(release, release, folder)


def make_converted(name, folder):
    """The backup job and the offline leader are of this release, and nodes of 0.9 have converted their records."""
    with released("0.9") as nodes, released(name) as programs:
        make_cluster(nodes, programs, folder)


def make_embedded(release, folder, end):
    folder.mkdir()
    opening = f"db = kvstore.open('{folder}/db')"
    release.set_clock(hours=0)
    with release.program(opening) as program:
        features = program.value_of("write_features(db, release)")
        program.run("db.close()")

    release.set_clock(hours=1)  # short expiries have passed, and the outcomes of writes are forgotten
    with release.program(opening) as program:
        program.run("write_between_backups(db, release, 1)", "db.keyspace('leader-feed').put('later', b'')")
        program.run("db.put_many(dict.fromkeys(LAST_KEYS, b'last'))")
        content = program.value_of("content_of(db)")
        if end == "stopped":
            program.run("db.close()")
    save_facts(folder, {"features": features, "content": content})


def make_cluster(nodes, programs, folder):
    facts = {"backups": []}

    def back_up(client):
        if is_at_least(programs.name, "0.2"):
            with programs.client(cluster) as job:
                name = job.value_of(f"db.backup('{folder}/backups', incremental=True, share=1).name")
            facts["backups"].append({"name": name, "content": client.value_of("content_of(db)")})

    with nodes.cluster() as cluster:
        with nodes.client(cluster) as client:
            facts["features"] = client.value_of("write_features(db, release)")
            if is_at_least(nodes.name, "0.2"):
                facts["token"] = client.value_of("write_users(db)")
            client.run("write_before_join(db, release)")
            back_up(client)
            client.run("write_between_backups(db, release, 1)")
            back_up(client)

        # After a restart of all nodes, an incremental backup has differences of rows instead of logs.
        stop(cluster)
        for release in (nodes, programs):
            release.set_clock(hours=1)
        nodes.start(cluster)
        with nodes.client(cluster) as client:
            client.run("db.keyspace('leader-feed').put('later', b'')")
            for turn in (2, 3):
                client.run(f"write_between_backups(db, release, {turn})")
                back_up(client)

            join(programs, client, cluster, folder / "offline")
            client.run("write_unreceived(db)", "db.put_many(dict.fromkeys(LAST_KEYS, b'last'))")
            time.sleep(2)  # all replicas get the last writes, so that it does not matter which one a test reads
            facts["content"] = client.value_of("content_of(db)")
            cluster.kill(*cluster.nodes)
        copy_nodes(cluster, folder / "cluster")

        with programs.program(f"own = kvstore.open('{folder}/offline', keyspace='till')") as leader:
            leader.run("write_unsent(own, release)")
            facts["offline"] = leader.value_of("{name: keys_of(own.keyspace(name)) for name in OFFLINE_KEYSPACES}")
    save_facts(folder, facts)


def join(programs, client, cluster, folder):
    """Let a folder join three keyspaces, and exchange a write in each direction."""
    with programs.program() as leader:
        for keyspace, prefix in OFFLINE_PREFIXES.items():
            arguments = f"join={cluster.url!r}, keyspace={keyspace!r}, prefix={prefix!r}, name='shop-{keyspace}'"
            leader.run(f"own = kvstore.open('{folder}', {arguments})", "own.sync(timeout=60)")
            if keyspace == "till":
                leader.run("own.counter('sold').add(2)")
                client.run("if is_at_least(release, '0.5'): db.keyspace('till').increment('limit', 10)")
            elif keyspace == "notes":
                leader.run("own.put('shop:sent', b'early')")
            leader.run("own.sync(timeout=60)", "own.close()")


def make_held_feeds(name, folder):
    """A killed node whose feeds reach further back than its logs, because consumer groups have not read them."""
    with released(name) as release, release.cluster(1, SHORT_LOGS) as cluster:
        with release.client(cluster) as client:
            save_facts(folder, {"unheld cursor": client.value_of("write_held_feeds(db)")})
        time.sleep(HOLD_PASSES_S)
        cluster.kill(*cluster.nodes)
        copy_nodes(cluster, folder / "killed")


# ── clusters on their way from level 1 ───────────────────────────────────────────────────────────────────────────────


def make_stage(stage, folder):
    """A cluster of 0.1, after its upgrade to 0.2: `held` at level 1, or `migrating` to shared groups."""
    with released("0.1") as first, released("0.2") as second, first.cluster() as cluster:
        with first.client(cluster) as client:
            features = client.value_of("write_features(db, release)")
        stop(cluster)

        second.start(cluster, ["n1", "n2"])
        with second.client(cluster) as client:
            client.run("db.hold_level(True)")
            second.start(cluster, ["n3"])
            if stage == "migrating":
                client.run("db.hold_level(False)")
                left = "[report['format_level']['single_groups'] for report in db.status().nodes]"
                assert wait_until(lambda: all(0 < each < 14 for each in client.value_of(left)), 60)
            client.run(f"db.put_many(dict.fromkeys(LAST_KEYS, b'57729df9-{stage}'))")
            for node in cluster.nodes:
                cluster.pause(node)
        copy_nodes(cluster, folder / "killed")
        stop(cluster)
        copy_nodes(cluster, folder / "stopped")
    save_facts(folder, features)


def make_wide(nodes, folder):
    """A cluster of 0.1 with more nodes than replicas."""
    with released("0.1") as release, release.cluster(nodes) as cluster:
        with release.client(cluster) as client:
            client.run("db.create_keyspace('sessions')")
            client.run("db.keyspace('sessions').put_many({f'key:{number}': b'value' for number in range(64)})")
            save_facts(folder, {"content": client.value_of("content_of(db)")})
        cluster.kill(*cluster.nodes)
        copy_nodes(cluster, folder / "killed")


# ── single records ───────────────────────────────────────────────────────────────────────────────────────────────────


def make_crdts(folder):
    writer = Path(__file__).with_name("old_crdts.py")
    with released("0.9") as release, checkout(RELEASES["0.9"], "tests") as tree, release.program() as program:
        program.run(
            f"import runpy; sys.path.insert(0, '{tree}'); from tests.replication.crdt import test_causal_writes",
            f"write_crdts = runpy.run_path('{writer}')['write_crdts']",
        )
        save_facts(folder, program.value_of("write_crdts(test_causal_writes)"))


MAKERS = {
    "records/crdts": make_crdts,
    **{f"releases/{name}": partial(make_release, name) for name in RELEASES},
    "clusters/1.0-held-feeds": partial(make_held_feeds, "1.0"),
    **{f"converted/{name}": partial(make_converted, name) for name in CONVERTED_FOR},
    **{f"clusters/57729df9-{stage}": partial(make_stage, stage) for stage in ("held", "migrating")},
    **{f"clusters/{nodes}-nodes": partial(make_wide, nodes) for nodes in (5, 7)},
}


def main(names):
    if not names or not set(names) <= MAKERS.keys():
        sys.exit(f"expected some of: {' '.join(MAKERS)}")

    for name in names:
        file = DATA / f"{name}.tar.xz"
        file.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory() as folder:
            MAKERS[name](Path(folder))
            pack(Path(folder), file)
        print(f"{name}: {file.stat().st_size:,} bytes", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
