"""The page in headless Chromium, on real nodes. `tests/browser.sh` runs these tests."""

import re
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import combinations
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from kvstore.client.sync.client import Client
from kvstore.core.errors import SiblingsExceeded
from kvstore.data_model.edits import SetFields
from kvstore.local.cluster import ProcessCluster
from kvstore.local.fault_store import faults_in_force
from kvstore.local.process import wait_until
from kvstore.local.topology import Topology
from tests.support.gateway.browser import DESKTOP, PHONE, Tab, chromium, fill_shop, load
from tests.support.gateway.stale_copies import NODES, stale_copy
from tests.support.nginx import documented_configuration, needs_nginx, nginx

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]

MARKUP = '<img src=x onerror="alert(1)"></td><script>alert(2)</script>'
ODD_KEYS = [
    MARKUP.encode(),
    b".",
    b"..",
    b"a/b?c#d%41+ ",
    b"evil\xe2\x80\xaetxt.exe",
    b"two\nlines",
    b"w" * 480,
    b"\xff\0",
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    topology = Topology.plain(3, "shop", {"raft": {"move_bytes_per_s": 256 << 10}})
    with ProcessCluster.create(topology, folder=tmp_path_factory.mktemp("page")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    with Client(cluster.url, timeout=60) as db:
        fill_shop(db)
        yield db


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def new_tab(browser, cluster, db):
    tabs = []
    with ExitStack() as stack:

        def new_tab(view="", *settings, of=cluster):
            tabs.append(Tab(browser, of.node("n1"), *settings))
            stack.callback(tabs[-1].page.close)
            return tabs[-1].open(view)

        yield new_tab
    assert [fault for tab in tabs for fault in tab.faults] == []


@needs_nginx
@pytest.mark.parametrize(
    ("name", "right", "wrong", "text"),
    [
        ("documented", "", "", "carts"),
        ("without-port", "$http_host", "$host", "carts"),
        ("without-host", "$http_host", "$proxy_host", "is not a known name of this node"),
        ("without-files", "location / ", "location = / ", "The scripts of this page have not loaded"),
    ],
)
def test_behind_a_proxy_the_page_works_or_says_why_not(browser, cluster, db, tmp_path, name, right, wrong, text):
    node = cluster.node("n1")
    with nginx(tmp_path, node.http, documented_configuration().replace(right, wrong)) as address:
        tab = Tab(browser, SimpleNamespace(http=address, ca=""))
        with tab.page:
            tab.open().sees(text)
            tab.save_screenshot(f"proxy-{name}")


def test_the_overview_is_live_on_all_screens(new_tab, cluster, db):
    tab = new_tab()
    tab.sees("All 3 nodes are up")
    tab.sees("1 key in carts waits for a decision")
    expect(tab.page.get_by_role("row", name="users")).to_contain_text("1,248")
    tab.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    tab.press("Copy the address for Python and the shell")
    tab.sees("Copied the address")
    with Client(tab.page.evaluate("navigator.clipboard.readText()")) as copied:
        assert copied.get("hello") == b"world"
    tab.page.get_by_role("link", name="users").focus()
    with load(db):
        expect(tab.page.locator(".chart path").first).to_have_attribute("d", re.compile("(L[^L]+){8}"))
        expect(tab.page.get_by_role("link", name="users")).to_be_focused()
        tab.sees(re.compile(r"p99 [\d.]+ ms"))
        tab.look("desktop-light")
        tab.press("Dark theme")
        tab.look("desktop-dark")
        phone = new_tab("", PHONE, "dark")
        phone.sees("1,248")
        phone.look("phone")


def test_keys_are_added_edited_and_deleted_by_keyboard(new_tab, db):
    tab, users = new_tab("keys/users"), db.keyspace("users")
    keyboard = tab.page.keyboard
    tab.sees("user:0025")
    tab.look("keys")
    tab.press("Next")
    tab.sees("user:0026")
    tab.fill("Prefix of the keys", "new:")
    tab.sees("No such keys")
    tab.page.get_by_role("button", name="Add a key").press("Enter")
    for key in ("é", "Tab", "1", "Enter", "2", "Tab", "1", "h", "Enter"):
        keyboard.type(key) if len(key) == 1 else keyboard.press(key)
    tab.waits_for_close()
    added = users.read("new:é")
    assert added.value == b"1\n2" and added.expires > datetime.now(UTC) + timedelta(minutes=55)

    tab.page.get_by_role("button", name="new:é").press("Enter")
    tab.fill("Value", "edited")
    tab.look("editor")
    keyboard.press("Control+Enter")
    tab.waits_for_close()
    edited = users.read("new:é")
    assert edited.value == b"edited" and edited.expires == added.expires

    expect(tab.page.get_by_role("button", name="new:é")).to_be_focused()
    keyboard.press("Enter")
    tab.press("Delete")
    tab.press("Delete it")
    tab.sees("No such keys")
    assert not users.exists("new:é")


@pytest.mark.parametrize("settings", [{}, {"mode": "leaderless", "conflicts": "lww"}], ids=["leader", "lww"])
def test_a_concurrent_change_is_not_overwritten(new_tab, db, settings):
    name = db.create_keyspace(f"race-{len(settings)}", partitions=1, **settings).name
    space = db.keyspace(name)
    space.put("k", b"first")
    tab = new_tab(f"keys/{name}")
    tab.press("k")
    tab.fill("Value", "mine")
    space.put("k", b"theirs")
    tab.press("Save")
    tab.sees("The key has changed since you opened it")
    tab.look("changed")
    assert space.get("k") == b"theirs"
    tab.press("Write mine anyway")
    tab.waits_for_close()
    assert space.get("k") == b"mine"

    tab.press("Add a key")
    tab.fill("Key", "k")
    tab.press("Add")
    tab.sees("This key exists already")
    tab.press("Discard mine")
    tab.press("Delete")
    space.put("k", b"newer")
    tab.press("Delete it")
    tab.sees("The key has changed since you opened it")
    assert space.get("k") == b"newer"
    db.drop_keyspace(name)
    tab.sees("There is no keyspace")


def test_values_are_never_damaged(new_tab, db, tmp_path):
    values = {"binary": bytes(range(256)), "crlf": b"a\r\nb\r", "bom": b"\xef\xbb\xbf\n x ", "large": b"x" * 900_000}
    db.put_many({f"v:{name}": value for name, value in (values | {"empty": b""}).items()})
    tab = new_tab("keys/default")
    for name, value in (values | {"empty": b""}).items():
        before = db.read(f"v:{name}").version
        tab.press(f"v:{name}")
        with tab.page.expect_download() as download:
            tab.press("Download")
        assert download.value.path().read_bytes() == value
        if name == "binary":
            tab.look("binary")
        tab.press("Save")
        tab.waits_for_close()
        after = db.read(f"v:{name}")
        assert after.value == value and after.version != before
    (tmp_path / "file").write_bytes(values["binary"] * 1000)
    tab.press("v:crlf")
    tab.page.get_by_label("from a file").set_input_files(tmp_path / "file")
    tab.press("Save")
    tab.waits_for_close()
    assert db.get("v:crlf") == values["binary"] * 1000
    for name in values:
        db.delete(f"v:{name}")


def test_a_hash_is_not_saved_as_a_string(new_tab, db):
    db.edit("profile", SetFields({b"name": b"Ada"}))
    tab = new_tab("keys/default")
    tab.press("profile")
    tab.sees("Hash, as JSON")
    expect(tab.dialog.get_by_role("button")).to_have_text(["Download", "Delete", "Close"])


@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_any_key_is_shown_as_text_and_can_be_edited(new_tab, db, viewport):
    db.create_keyspace("odd", partitions=1)
    db.keyspace("odd").put_many(dict.fromkeys(ODD_KEYS, MARKUP.encode()))
    tab = new_tab("keys/odd", viewport)
    tab.sees("\\xe2\\x80\\xae")
    expect(tab.page.get_by_role("cell", name=MARKUP, exact=True)).to_have_count(len(ODD_KEYS) + 1)
    tab.look(f"odd-keys-{viewport['width']}")
    for index, key in enumerate(sorted(ODD_KEYS)):
        tab.page.locator("td.key button").nth(index).click()
        tab.fill("Value", key.hex())
        if len(key) == 480:
            tab.look(f"long-key-{viewport['width']}")
        tab.press("Save")
        tab.waits_for_close()
    assert dict(db.keyspace("odd").scan()) == {key: key.hex().encode() for key in ODD_KEYS}
    db.keyspace("odd").put(MARKUP, MARKUP.encode())
    tab.open(f"replicas/odd/{MARKUP.encode().hex()}")
    expect(tab.page.get_by_label("Copy on n2")).to_contain_text(MARKUP)
    tab.sees("Log position")
    db.drop_keyspace("odd")


def test_a_conflict_is_decided(new_tab, db):
    tab = new_tab("", DESKTOP, "dark")
    tab.page.get_by_role("link", name="Decide the conflicts of carts").click()
    tab.press("cart:42")
    tab.sees("Value 2")
    tab.sees(re.compile(r"clock \{n\d: "))
    tab.look("conflict")
    counted = tab.page.request.get(f"{tab.url}page/keyspaces/carts").json()
    tab.page.route("**/page/keyspaces/carts", lambda route: route.fulfill(json=counted))  # the count stays behind
    expect(tab.page.locator("#tabs .tag")).to_have_text("1")
    tab.dialog.locator(".version", has_text="tea").get_by_role("button", name="Keep this one").click()
    tab.sees("No conflicts")
    assert tab.page.locator("#tabs .tag").count() == 0
    assert db.keyspace("carts").get("cart:42") == b'{"tea": 2}'


def test_a_lost_value_is_restored(new_tab, db):
    db.create_keyspace("crowded", mode="leaderless", partitions=1)
    space = db.keyspace("crowded")
    for number in range(100):
        space.put("k", b"%d" % number)
    with pytest.raises(SiblingsExceeded):
        space.put("k", b"loser")
    tab = new_tab("lost/crowded")
    tab.press("k")
    tab.look("lost-value")
    tab.press("Restore")
    tab.waits_for_close()
    assert space.get("k") == b"loser"
    db.drop_keyspace("crowded")


def test_a_replica_is_made_stale_and_a_read_repairs_it(new_tab, cluster, db):
    with Client(cluster.url, keyspace="carts", write="all", timeout=60) as carts:
        carts.route_to(node="n2")
        carts.put("cart:1001", b"milk")
    tab = new_tab("keys/carts")
    tab.page.get_by_role("row", name="cart:1001").get_by_role("link", name="Replicas").click()
    tab.sees("All 3 replicas agree")
    tab.press("Pause repair")
    tab.sees("anti-entropy paused")
    tab.press("Cut off n3")
    tab.sees("partition n1 n2 | n3")
    tab.press("Edit")
    tab.fill("Value", "milk, tea")
    tab.press("Save")
    tab.sees(re.compile(r"n3 is stale: \{n1: \d+, n2: \d+\} on n1 descends from its \{n2: \d+\}"))
    expect(tab.page.get_by_label("Copy on n3")).to_contain_text("A hint waits on n1")
    expect(tab.page.locator("#toast")).to_be_empty()
    tab.look("replicas")
    phone = new_tab(f"replicas/carts/{b'cart:1001'.hex()}", PHONE, "dark")
    phone.sees("n3 is stale")
    phone.look("replicas-phone")
    tab.press("Heal the network")
    expect(tab.page.get_by_role("button", name="Link n1 to n3: up")).to_be_visible()
    tab.press("Read and repair")
    tab.sees("The read repaired n3")
    tab.sees("All 3 replicas agree")
    tab.press("Run repair")
    expect(tab.page.get_by_text("A hint waits")).to_have_count(0)


@pytest.mark.parametrize("stale", NODES)
def test_looking_leaves_a_stale_copy_as_it_is(new_tab, cluster, db, stale):
    with stale_copy(cluster, db, stale) as space:
        name = space.info().name
        tab = new_tab()
        expect(tab.page.get_by_role("row", name=name)).not_to_contain_text("counting")
        for view, text in (("lost", "bread"), ("keys", "which may be stale")):
            tab.open(f"{view}/{name}").sees(text)
            tab.press("cart")
            tab.press("Cancel")
        tab.sees("1 key")
        tab.save_screenshot("keys-leaderless")

        tab.page.get_by_role("link", name="Replicas").click()
        for _ in range(2):  # the second poll comes after the count is due again
            with tab.page.expect_response("**/replicas"):
                tab.sees(f"{stale} is stale")
        assert space.replicas("cart").stale == [stale]

        tab.press("Read and repair")
        tab.sees(f"The read repaired {stale}")
        tab.sees("All 3 replicas agree")


def test_the_picture_and_the_command_line_change_the_same_faults(new_tab, cluster):
    tab = new_tab()
    tab.press("Link n2 to n3: up")
    tab.sees("cut n2 ↔ n3")
    tab.page.get_by_role("button", name="Link n1 to n3: up").press("Enter")
    tab.sees("n3 is cut off")
    tab.press("Lose 10%")
    tab.sees("loss 10% on all links")
    assert faults_in_force(cluster.folder).lines == ("partition n1 n2 | n3", "loss 10% on all links")
    tab.press("Reorder within 30 ms")
    tab.sees("reorder within 30 ms on all links")
    tab.press("Delay by 30 ms")
    tab.sees("delay 30 ms on all links")
    expect(tab.page.get_by_role("button", name="Reorder within 30 ms")).to_have_attribute("aria-pressed", "true")
    expect(tab.page.get_by_role("img", name="n3: runs, but is cut off")).not_to_have_class(re.compile("idle"))
    assert tab.page.get_by_role("table", name="Nodes").evaluate("t => t.offsetWidth <= t.parentNode.clientWidth")
    tab.look("faults")
    tab.press("Link n2 to n3: cut")
    tab.sees("cut n1 ↔ n3")
    cluster.heal()
    expect(tab.page.locator("#network .in-force li")).to_have_text(["●none"])
    tab.sees("All 3 nodes are up")


def test_the_picture_of_a_larger_cluster_without_fault_injection_has_no_controls(new_tab):
    names = [f"n{number}" for number in range(1, 7)]
    tab = new_tab()
    overview = tab.page.request.get(f"{tab.url}page/overview").json() | {"faults": None}
    first = overview["cluster"]["nodes"][0]
    overview["cluster"]["nodes"] = [first | {"view": first["view"] | {"id": name}} for name in names]
    overview["cluster"]["links"] = [
        {"ends": ends, "state": "down" if "n6" in ends else "up"} for ends in combinations(names, 2)
    ]
    tab.page.route("**/page/overview", lambda route: route.fulfill(json=overview))
    expect(tab.page.get_by_role("img", name=re.compile("Link .*: down"))).to_have_count(5)
    expect(tab.page.locator("#network").get_by_role("button")).to_have_count(0)
    tab.look("six-nodes")


def test_failures_are_explained_and_the_page_recovers(new_tab, cluster, db):
    tab = new_tab()
    tab.sees("All 3 nodes are up")
    cluster.kill("n3")
    tab.sees("Every keyspace is still available")
    expect(tab.page.locator(".findings .copyable code")).to_have_text(["kvstore local start n3 -c shop"])
    tab.sees("lost for good: kvstore cluster replace n3 NEW")
    tab.look("node-down")
    cluster.kill("n2")
    tab.sees("keyspaces not available: carts")
    tab.sees("n2, n3 are down")
    tab.look("majority-down")
    cluster.pause("n1")
    tab.sees("lost its connection to n1")
    expect(tab.page.get_by_role("heading", level=1)).to_have_text("State unknown")
    tab.look("connection-lost")
    cluster.resume("n1")
    cluster.start("n2", wait=False)
    cluster.start("n3")
    tab.sees("All 3 nodes are up")
    expect(tab.page.get_by_text("lost its connection")).to_have_count(0)


def test_moves_are_shown(new_tab, db):
    db.create_keyspace("moving", replicas=1, partitions=1)
    db.keyspace("moving").put_many({f"k{number}": b"%04d" % number * 500 for number in range(2_000)})
    tab = new_tab()
    db.cluster.pause()
    db.cluster.set_replicas("moving", 2)
    db.cluster.commit()
    tab.sees("done, paused")
    db.cluster.resume()
    tab.sees("new → n")
    tab.look("moves")
    tab.sees("has ended")


def test_a_split_is_advised_followed_and_brings_hash_tags(new_tab, tmp_path):
    with (
        ProcessCluster.create(Topology.plain(4, name="grow"), folder=tmp_path) as four,
        Client(four.url, timeout=60) as db,
    ):
        for name in ("carts", "notes"):
            db.create_keyspace(name, mode="leaderless", replicas=3, partitions=1)
        carts = db.keyspace("carts")
        carts.put_many({f"cart:{number}": b"tea" for number in range(3_000)}, write="all")
        replicas = carts.partitions()[0].replicas
        for node in replicas:
            four.restart(node)  # which flushes: the bar counts only the rows on disk
        replica = max(replicas)
        tab = new_tab(of=four)
        row = tab.page.get_by_role("row", name="carts leaderless")
        tab.sees("kvstore keyspace alter carts --partitions 8")
        expect(row).not_to_contain_text("hash tags")

        db.cluster.wait()
        assert wait_until(lambda: not db.splits.plan("carts", 4).refusals, 60)
        db.splits.start("carts", 4, hash_tags=True)
        four.pause(replica)  # the split waits for it
        notices = tab.page.locator(".findings .notice.idle")
        expect(notices).to_contain_text([f"Waiting: {replica} is down", "keyspace notes has 1 partition"])
        bar = tab.page.get_by_role("img", name=re.compile(r"carts is being split into 4 partitions: copying, \d+%"))
        expect(bar.locator("rect")).to_have_attribute("width", re.compile(r"^[6-9]\d|^100"))
        tab.sees("kvstore keyspace cancel-split carts")
        tab.look("split")
        db.splits.cancel("carts")
        four.resume(replica)
        tab.sees("the split of carts was cancelled")
        expect(bar).to_have_count(0)

        assert wait_until(lambda: not db.splits.plan("carts", 4).refusals, 60)
        db.alter_keyspace("carts", partitions=4, hash_tags=True)
        expect(row.get_by_text("hash tags")).to_be_visible()
        expect(tab.page.locator(".findings")).not_to_contain_text("carts")
        tab.look("hash-tags")


def test_a_node_that_cannot_start_gives_the_reason(new_tab, tmp_path):
    with ProcessCluster.create(Topology.plain(2, name="new"), folder=tmp_path) as two:
        tab = new_tab(of=two)
        tab.sees("two nodes tolerates no failure")
        two.kill("n1", "n2")
        two.wipe("n1")
        two.start("n1", wait=False)
        tab.sees("This node is not ready: this node has no data")


def test_login_and_rights_over_tls(new_tab, tmp_path):
    topology = replace(Topology.plain(1, name="locked"), tls=True)
    with ProcessCluster.create(topology, folder=tmp_path) as one, Client(one.url) as db:
        fill_shop(db)
        db.access.add_role("support")
        db.access.grant("support", "read", "users", "user:001")
        db.access.grant("support", "read", "users", "user:12")
        db.access.grant("support", "write", "users", "user:0010")
        db.access.add_role("readers")
        db.access.grant("readers", "read", "carts")
        db.access.add_user("rita", "password of rita", roles=["readers"])
        db.access.add_user("root", "pässword of root", roles=["root"])
        db.access.add_user("sam", "password of sam", roles=["support"])
        token = db.access.create_token("root")
        tab = new_tab(of=one)
        tab.sees("The node is up")
        db.access.enable()
        tab.sees("This cluster requires a password")
        assert "users" not in tab.page.locator("main").text_content()
        expect(tab.page.locator("#announcement")).to_have_text("Login required")

        def log_in(user, secret):
            tab.fill("User", user)
            tab.fill("Password or token", secret)
            tab.page.keyboard.press("Enter")

        log_in("sam", "wrong")
        expect(tab.page.locator("#login-error")).not_to_be_empty()
        tab.look("login")
        log_in("rita", "password of rita")
        expect(tab.page.locator(".conflicts a")).to_have_text("Show")
        expect(tab.page.locator("#announcement")).to_be_empty()
        tab.press("Log out")
        log_in("sam", "password of sam")
        expect(tab.page.get_by_role("row", name="users")).to_contain_text("59")
        assert "carts" not in tab.page.content() and "password of" not in tab.page.evaluate(
            "JSON.stringify(sessionStorage)"
        )
        tab.sees(f"kvs://{one.node('n1').client}")
        tab.look("restricted")
        tab.page.get_by_role("link", name="users").click()
        tab.sees("user:1214")
        for key, may_write in (("user:0011", 0), ("user:0010", 1)):
            tab.press(key)
            tab.sees("Download")
            expect(tab.dialog.get_by_role("button", name="Save")).to_have_count(may_write)
            tab.page.keyboard.press("Escape")
        expect(tab.page.locator(".notice.bad")).to_have_count(0)

        tab.press("Log out")
        log_in("", token)
        tab.sees("user:0001")
        tab.page.reload()
        tab.sees("user:0001")
        with Client(one.url, user="root", password="pässword of root") as root:
            root.access.delete_token(token)
        tab.sees("This cluster requires a password")
        log_in("root", "pässword of root")
        tab.sees("user:0001")
