"""The console's editor and lists in headless Chromium, on five nodes with TLS. `tests/browser.sh` runs these tests."""

import json
import re
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from urllib.request import urlopen

import pytest
from playwright.sync_api import expect

from kvstore.client.sync.client import Client
from kvstore.core.errors import DuplicateValue
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology
from tests.support.gateway.browser import DESKTOP, PHONE, Tab, chromium

pytestmark = [pytest.mark.cluster, pytest.mark.heavy]
MODES = ["leader", "leaderless", "multileader"]
EXPIRY = "Expires in (30s, 2h or never)"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    topology = replace(Topology.plain(5, "five"), tls=True)
    with ProcessCluster.create(topology, folder=tmp_path_factory.mktemp("editor")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    with Client(cluster.url, timeout=60) as db:
        for mode in MODES:
            db.create_keyspace(mode, mode=mode, partitions=1, ttl="1h")
        for mode in MODES[1:]:
            db.create_keyspace(f"lww-{mode}", mode=mode, conflicts="lww", partitions=1)
        yield db


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def new_tab(browser, cluster, db):
    tabs = []
    with ExitStack() as stack:

        def new_tab(view, viewport=DESKTOP, clock_ahead_s=0):
            tabs.append(Tab(browser, cluster.node("n1"), viewport))
            stack.callback(tabs[-1].page.close)
            if clock_ahead_s:
                tabs[-1].page.clock.set_system_time(time.time() + clock_ahead_s)
            return tabs[-1].open(view)

        yield new_tab
    assert [fault for tab in tabs for fault in tab.faults] == []


def draft_of(tab):
    return tab.dialog.get_by_role("textbox", name="Value", exact=True)


def save(tab, button="Save"):
    tab.press(button)
    tab.waits_for_close()


@pytest.mark.parametrize("mode", MODES)
def test_a_conflict_shows_the_expiry_and_keeps_it_and_the_draft(new_tab, db, mode):
    space = db.keyspace(mode)
    space.put("raced", b"first", ttl="10m", **({} if mode == "leader" else {"write": "all"}))
    tab = new_tab(f"keys/{mode}", clock_ahead_s=3_600)
    tab.press("raced")
    tab.sees(re.compile(r"expires in (9|10) min"))
    tab.fill("Value", "mine")

    other = new_tab(f"keys/{mode}")
    other.press("raced")
    other.fill(EXPIRY, "30d")
    save(other)
    tab.sees("30 days")  # in the list, so the node of this tab has the change

    tab.press("Save")
    tab.sees("The value is the same")
    tab.sees("The key now expires in 30 days")
    tab.press("Go on editing")
    expect(draft_of(tab)).to_have_value("mine")
    tab.press("Save")
    save(tab, "Write mine anyway")
    tab.sees("mine")
    assert space.read("raced").expires > datetime.now(UTC) + timedelta(days=29)


@pytest.mark.parametrize("viewport", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_a_late_difference_is_shown_and_the_user_may_set_only_the_expiry(new_tab, db, viewport):
    space = db.keyspace("leader")
    text = "The same words again. " * 500
    space.put("long", f"{text}price: 10. The end.".encode())
    tab = new_tab("keys/leader", viewport)
    tab.press("long")
    tab.fill(EXPIRY, "never")
    space.put("long", f"{text}price: 99. The end.".encode())
    tab.press("Save")
    expect(tab.dialog.locator("mark")).to_have_text(["10", "99"])
    tab.look(f"difference-{viewport['width']}")

    save(tab, "Set only my expiry")
    record = space.read("long")
    assert b"price: 99" in record.value and record.expires is None


def test_mine_includes_the_value_that_the_form_shows(new_tab, db):
    db.put("shown", b"mine")
    tab = new_tab("keys/default")
    tab.press("shown")
    tab.fill(EXPIRY, "2h")
    db.put("shown", b"theirs")
    tab.press("Save")
    save(tab, "Write mine anyway")
    record = db.read("shown")
    assert record.value == b"mine" and record.expires is not None


def test_a_key_that_is_added_again_gets_the_expiry_that_the_form_shows(new_tab, db):
    db.put("again", b"old", ttl="10m")
    tab = new_tab("keys/default")
    tab.press("Add a key")
    expect(tab.page.get_by_label(EXPIRY)).to_have_attribute("placeholder", "never")
    tab.fill("Key", "again")
    tab.fill("Value", "new")
    tab.press("Add")
    tab.sees("This key exists already")

    tab.fill("Key", "another")
    expect(tab.dialog.get_by_role("button", name="Write mine anyway")).to_have_count(0)
    tab.fill("Key", "again")
    tab.press("Add")
    save(tab, "Write mine anyway")
    record = db.read("again")
    assert (record.value, record.expires) == (b"new", None)


def test_an_expiry_reaches_the_node_as_it_was_typed(new_tab, db):
    db.put("months", b"value", ttl="1d")
    before = db.read("months")
    tab = new_tab("keys/default")
    tab.press("months")
    tab.fill(EXPIRY, "6M")
    tab.press("Save")
    tab.sees(re.compile(r"The expiry '6M' is not valid: enter never, .* Nothing was written"))
    tab.look("bad-expiry")
    assert db.read("months") == before

    tab.fill(EXPIRY, " Never ")
    save(tab)
    assert db.read("months").expires is None


def test_a_document_is_saved_with_its_indexes_or_not_at_all(new_tab, db):
    people = db.documents("people/", dict)
    people.create_index("name", unique=True)
    people.put_many({"1": {"name": "marigold"}, "2": {"name": "ada"}})
    tab = new_tab("keys/default")
    tab.press("people/doc/1")
    for text, refusal in (('{"name": ', "is not valid"), ('{"name": "ada"}', "must be unique")):
        tab.fill("Value", text)
        tab.press("Save")
        tab.sees(refusal)
    tab.look("duplicate")

    tab.fill("Value", '{"name": "rose"}')
    save(tab)
    assert (list(people.find(name="rose")), people.find(name="marigold")) == ([b"1"], {})
    with pytest.raises(DuplicateValue):
        people.put("3", {"name": "rose"})
    db.delete_range("people/")


@pytest.mark.parametrize(("mode", "viewport"), [("leaderless", DESKTOP), ("multileader", PHONE)], ids=MODES[1:])
def test_a_restore_shows_the_present_value_first(new_tab, db, mode, viewport):
    space = db.keyspace(f"lww-{mode}").with_options(write="all")
    absent = space.read("note")
    for value in (b"loser", b"winner"):
        space.put("note", value, context=absent)
    space.put("note", b"newer")
    tab = new_tab(f"lost/lww-{mode}", viewport)
    tab.press("note")
    expect(tab.dialog.locator("pre")).to_have_text(["newer", "loser", "winner"])
    tab.look(f"restore-{viewport['width']}")

    space.put("note", b"newest")
    tab.press("Restore")
    tab.sees("The key has changed since you opened it")
    expect(tab.dialog.locator("pre")).to_have_text(["newest", "loser", "winner"])
    tab.dialog.get_by_role("button", name="Restore").dispatch_event("click", {"detail": 2})
    tab.look(f"restore-changed-{viewport['width']}")
    assert space.get("note") == b"newest"
    save(tab, "Restore")
    db.settle()
    assert space.get("note") == b"loser"


@pytest.mark.parametrize("mode", MODES[1:])
def test_of_two_tabs_that_save_at_once_the_loser_is_asked_or_is_a_lost_value(new_tab, cluster, db, mode):
    def post(url, body):
        with urlopen(url, body, timeout=60, context=trust) as answer:
            return json.load(answer)

    trust = ssl.create_default_context(cafile=cluster.node("n1").ca)
    space = db.keyspace(f"lww-{mode}").with_options(write="all")
    keys = [f"race:{number}" for number in range(3)]
    space.put_many(dict.fromkeys(keys, b"first"))
    tabs, held = {value: new_tab(f"keys/lww-{mode}") for value in ("left", "right")}, []
    for tab in tabs.values():
        tab.page.route("**/save", lambda route: held.append(route))

    for key in keys:
        for value, tab in tabs.items():
            tab.press(key)
            tab.fill("Value", value)
            with tab.page.expect_request("**/save"):
                tab.press("Save")
        tab.page.evaluate("0")  # the handler of the route runs during a call

        # The browser would send them too far apart.
        sent = [route.request for route in held]
        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(post, [each.url for each in sent], [each.post_data_buffer for each in sent]))
        for tab, answer in zip(tabs.values(), answers, strict=True):
            held.pop(0).fulfill(json=answer)
            if answer["current"]:
                tab.sees("The key has changed since you opened it")
                tab.press("Cancel")
            tab.waits_for_close()

        db.settle()
        saved = {value.encode() for value, answer in zip(tabs, answers, strict=True) if not answer["current"]}
        assert {space.get(key), *(lost.value for lost in space.conflicts.list(key))} == saved


def test_siblings_are_not_replaced_by_an_empty_value_unasked(new_tab, db):
    space = db.keyspace("leaderless").with_options(write="all")
    for value in (b"milk", b"tea"):
        space.put("cart", value)
    tab = new_tab("keys/leaderless")
    tab.press("cart")
    tab.dialog.get_by_text("Write another value instead").click()
    tab.press("Replace all by this value")
    tab.sees("Replace all values by an empty one?")
    tab.look("empty-value")
    tab.press("Go on editing")
    assert len(space.read("cart").siblings) == 2

    tab.press("Replace all by this value")
    save(tab, "Write an empty value")
    assert space.get("cart") == b""


def test_escape_discards_no_draft_unasked(new_tab, db):
    db.put("escaped", b"\nfirst")
    tab = new_tab("keys/default")
    tab.press("escaped")
    expect(draft_of(tab)).to_be_focused()
    tab.page.keyboard.press("Escape")
    tab.waits_for_close()

    tab.press("escaped")
    tab.fill("Value", "draft")
    for _ in range(3):
        tab.page.keyboard.press("Escape")
        tab.sees("Discard your changes?")
    tab.look("discard")
    expect(tab.dialog.get_by_role("button", name="Go on editing")).to_be_focused()
    tab.page.keyboard.press("Enter")
    expect(draft_of(tab)).to_have_value("draft")
    tab.page.keyboard.press("Escape")
    save(tab, "Discard them")
    assert db.get("escaped") == b"\nfirst"


def test_back_and_reload_discard_no_draft_unasked(new_tab):
    tab = new_tab("")
    tab.page.get_by_role("link", name="default", exact=True).click()
    tab.press("Add a key")
    tab.fill("Value", "draft")
    for _ in range(2):
        tab.page.evaluate("history.back()")
        tab.press("Go on editing")
        expect(tab.page).to_have_url(f"{tab.url}#/keys/default")

    with tab.page.expect_event("dialog") as asked:
        tab.page.evaluate("setTimeout(() => location.reload())")
    assert asked.value.type == "beforeunload"
    expect(draft_of(tab)).to_have_value("draft")
    tab.faults.remove(asked.value.message)

    tab.page.evaluate("history.back()")
    save(tab, "Discard them")
    tab.sees("Keyspaces")
    expect(tab.page).to_have_url(f"{tab.url}#/")


def test_a_key_that_is_gone_needs_a_new_expiry(new_tab, db):
    space = db.keyspace("leader")
    space.put("brief", b"first")
    tab = new_tab("keys/leader")
    tab.press("brief")
    tab.fill("Value", "mine")
    tab.press("Delete")
    tab.press("Keep it")
    space.delete("brief")
    tab.press("Save")
    tab.press("Write mine anyway")
    tab.sees("and so is its expiry")
    assert not space.exists("brief")

    tab.fill(EXPIRY, "2h")
    tab.press("Save")
    save(tab, "Write mine anyway")
    assert space.get("brief") == b"mine"


def test_a_lasting_key_that_is_gone_returns_without_the_default_ttl(new_tab, db):
    space = db.keyspace("multileader")
    space.put("lasting", b"first")
    space.persist("lasting")
    tab = new_tab("keys/multileader")
    tab.press("lasting")
    tab.fill("Value", "mine")
    space.delete("lasting")
    tab.press("Save")
    save(tab, "Write mine anyway")
    record = space.read("lasting")
    assert (record.value, record.expires) == (b"mine", None)


def test_a_key_that_opens_slowly_does_not_replace_a_draft(new_tab, db):
    db.put("slow", b"value")
    tab, held = new_tab("keys/default"), []
    tab.page.route("**/open", lambda route: held.append(route))
    with tab.page.expect_request("**/open"):
        tab.press("slow")
    tab.press("Add a key")
    tab.fill("Value", "draft")
    with tab.page.expect_request_finished(lambda sent: sent.url.endswith("/open")):
        held[0].continue_()
    tab.fill("Key", "quick")
    save(tab, "Add")
    assert db.get("quick") == b"draft"


def test_pages_survive_double_clicks_and_a_look_at_replicas(new_tab, db):
    db.create_keyspace("paged", partitions=1)
    db.keyspace("paged").put_many({f"key:{number:02}": b"x" * 100_000 for number in range(80)})
    tab = new_tab("keys/paged")

    def click_twice(name):
        tab.page.get_by_role("button", name=name).evaluate("button => { button.click(); button.click(); }")

    tab.sees("Page 1")
    click_twice("Next")
    tab.sees("key:25")
    tab.sees("Page 2")
    tab.page.get_by_role("row", name="key:30").get_by_role("link", name="Replicas").click()
    tab.sees("Log position")
    tab.page.go_back()
    tab.sees("Page 2")
    click_twice("Previous")
    tab.sees("key:00")

    db.drop_keyspace("paged")
    tab.sees("There is no keyspace")
    expect(tab.page.get_by_role("button", name="Add a key")).to_have_count(0)


def test_old_data_is_not_live_and_a_failing_panel_says_so(new_tab):
    tab = new_tab("")
    tab.sees("Live")
    tab.page.evaluate("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    tab.sees("no update for")
    tab.page.route("**/page/consumer-groups", lambda route: route.abort())
    tab.page.evaluate("delete document.hidden")
    tab.sees("Live")
    expect(tab.page.get_by_role("region", name="Consumer groups")).to_contain_text("does not answer")


def test_a_draft_outlasts_its_token(new_tab, cluster, db):
    """It comes last, because it enables logins."""
    db.put("note", b"first")
    db.access.add_user("root", "password of root", roles=["root"])
    first, second = (db.access.create_token("root") for _ in range(2))
    db.access.enable()
    tab = new_tab("keys/default")

    def log_in(token):
        tab.fill("Password or token", token)
        tab.page.keyboard.press("Enter")

    log_in(first)
    tab.press("note")
    tab.fill("Value", "secret draft")
    with Client(cluster.url, user="root", password="password of root", timeout=60) as root:
        root.access.delete_token(first)
        tab.sees("This cluster requires a password")
        expect(tab.page.locator("textarea")).to_have_count(0)
        log_in(second)
        save(tab)
        assert root.get("note") == b"secret draft"
