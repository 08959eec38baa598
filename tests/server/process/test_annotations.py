import subprocess
import sys

import pytest

SCRIPT = """
from kvstore.server.process.annotations import load_without_annotations
load_without_annotations()

from typing import get_type_hints
from kvstore.gateway.http import keys
from kvstore.node.config import NodeConfig
from kvstore.node.node import Node
from kvstore.server.main import run

assert not Node.step.__annotations__ and not run.__annotations__
assert "listen" in get_type_hints(NodeConfig)
assert any(getattr(each, "__annotations__", None) for each in vars(keys).values() if type(each) is type(run))
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="functions keep no code for their annotations")
def test_the_functions_of_a_node_lose_their_annotations_but_classes_and_the_http_api_do_not():
    subprocess.run([sys.executable, "-c", SCRIPT], check=True)
