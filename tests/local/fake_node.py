"""A fake node: serves /readyz and /api/v1/status, exits on SIGTERM, and misbehaves on request.

Usage: `python fake_node.py FOLDER/n2/node.toml`. A file `order` in the node's data folder selects the behaviour:
`die` at once, `linger` on SIGTERM, be `mute` (never ready), `complain`.
"""

import json
import signal
import sys
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

FILE = Path(sys.argv[1])
CONFIG = tomllib.loads(FILE.read_text())  # importing kvstore would take most of the time of the tests
NAME = CONFIG["node"]["id"]
DATA = FILE.parent / CONFIG["node"]["data"]
DATA.mkdir(exist_ok=True)
ORDER = (DATA / "order").read_text().strip() if (DATA / "order").exists() else ""


class HealthHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        ready = self.path != "/readyz" or ORDER != "mute"
        facts = {"node": NAME, "runs": len((DATA / "runs").read_text()), "leads": 1, "replicas": 8}
        facts["problems"] = ["the clock is off"] if ORDER == "complain" else []
        body = json.dumps(facts).encode() if ready else b"not ready: mute by order"
        self.send_response(200 if ready else 503)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        return


def on_sigterm(*_: object) -> None:
    if ORDER != "linger":
        (DATA / "clean").touch()
        raise SystemExit(0)


def main() -> None:
    signal.signal(signal.SIGTERM, on_sigterm)
    print("node", NAME, "begins", CONFIG["cluster"]["id"])
    if ORDER == "die":
        raise SystemExit("nothing goes without a reason")
    with (DATA / "runs").open("a") as runs:
        runs.write(".")
    (member,) = (each for each in CONFIG["cluster"]["nodes"] if each["id"] == NAME)
    host, _, port = member["http"].partition(":")
    HTTPServer((host, int(port)), HealthHandler).serve_forever()


if __name__ == "__main__":
    main()
