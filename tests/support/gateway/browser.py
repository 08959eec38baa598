"""A browser tab on the page of a node, and a cluster with data worth looking at."""

import json
import os
import shutil
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

from kvstore.core.errors import KvError

DESKTOP, PHONE = {"width": 1280, "height": 900}, {"width": 375, "height": 740}
WAIT_MS = 30_000
expect.set_options(timeout=WAIT_MS)


@contextmanager
def chromium():
    path = os.environ.get("CHROMIUM") or shutil.which("chromium")
    assert path, "install Chromium, or set CHROMIUM"
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=path) as browser:
        yield browser


class Tab:
    """Collects what must never happen: script errors, violations of the policy, dialogs, requests to other hosts."""

    def __init__(self, browser, node, viewport=DESKTOP, scheme="light"):
        self.url, self.faults = f"{'https' if node.ca else 'http'}://{node.http}/", []
        self.page = page = browser.new_page(viewport=viewport, color_scheme=scheme, ignore_https_errors=True)
        page.set_default_timeout(WAIT_MS)
        page.on("pageerror", lambda error: self.faults.append(error.stack))
        page.on("dialog", lambda dialog: (self.faults.append(dialog.message), dialog.dismiss()))
        page.on("request", lambda sent: sent.url.startswith((self.url, "blob:")) or self.faults.append(sent.url))
        page.on("console", lambda line: "Failed to load resource" in line.text or self.faults.append(line.text))
        self.dialog = page.get_by_role("dialog")

    def open(self, view=""):
        self.page.goto(f"{self.url}#/{view}")
        return self

    def sees(self, text):
        expect(self.page.get_by_text(text).locator("visible=true").first).to_be_visible()

    def press(self, name):
        self.page.get_by_role("button", name=name, exact=True).click()

    def fill(self, label, text):
        self.page.get_by_label(label, exact=True).locator("visible=true").fill(text)

    def waits_for_close(self):
        expect(self.dialog).to_be_hidden()

    def save_screenshot(self, name):
        if folder := os.environ.get("SCREENSHOTS"):
            self.page.screenshot(path=Path(folder) / f"{name}.png", full_page=not self.dialog.is_visible())

    def look(self, name):
        """Check labels, contrast and width, and save a screenshot."""
        self.save_screenshot(name)
        assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is too wide"
        results = Axe().run(self.page, options={"resultTypes": ["violations"], "preload": False})
        assert not results.violations_count, results.generate_report()


def fill_shop(db):
    """Create keyspaces of each mode with keys, and one conflict."""
    db.create_keyspace("users")
    db.create_keyspace("sessions", ttl="1h", quota_bytes=64 << 20, partitions=4)
    db.create_keyspace("carts", mode="leaderless", partitions=4)
    names = ["Ada", "Grace", "Edsger", "Barbara", "Leslie", "Nancy"]
    users = {f"user:{n:04}": json.dumps({"name": names[n % 6], "orders": n % 7}).encode() for n in range(1, 1_249)}
    db.keyspace("users").put_many(users)
    db.keyspace("sessions").put_many({f"session:{n * 7919:06x}": b"%d" % n * 40 for n in range(312)})
    db.put("hello", b"world")
    for cart in (b'{"milk": 1}', b'{"tea": 2}'):
        db.keyspace("carts").put("cart:42", cart)
    db.keyspace("carts").put("cart:7", b'{"bread": 1}')


@contextmanager
def load(db):
    """Read and write a little in the background."""
    stop = threading.Event()

    def work():
        while not stop.wait(0.03):
            with suppress(KvError):
                db.keyspace("users").get_many(["user:0001", "user:0002", "user:0003"])
                db.put("visits", b"1")

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
