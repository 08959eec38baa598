"""A valid configuration file, parsed."""

import tomllib
from typing import Any

FILE = """
[node]
id = "n1"
zone = "z1"
data = "./n1"

[listen]
client = "127.0.0.1:7401"
peer = "127.0.0.1:7601"
http = "127.0.0.1:7501"

[cluster]
id = "demo"
nodes = [
  {id = "n1", zone = "z1", client = "127.0.0.1:7401", peer = "127.0.0.1:7601", http = "127.0.0.1:7501"},
  {id = "n2", zone = "z2", client = "127.0.0.1:7402", peer = "127.0.0.1:7602", http = "127.0.0.1:7502"},
]

[raft]
heartbeat_ms = 50

[log]
format = "json"
"""


def tables() -> dict[str, Any]:
    return tomllib.loads(FILE)
