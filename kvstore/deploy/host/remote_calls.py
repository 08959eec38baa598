"""Executes calls of `Installation` from standard input until that ends; `ssh.py` is the other side.

Calls are pickled, since their sender has supplied this program anyway. Replies are lines of JSON, so that a host cannot
run code on the administrator's machine.
"""

import json
import os
import pickle
import sys
from base64 import b64encode
from dataclasses import asdict
from typing import Any, Final

from kvstore.core.errors import ConfigError
from kvstore.deploy.host.installation import Installation
from kvstore.deploy.host.layout import own_layout

RESULT: Final = "kvstore-result:"
ERROR: Final = "kvstore-error:"
"""These begin a reply. Other lines come from the login or from sudo."""


def serve(base_python: str) -> None:
    """The first reply says whether the host could be locked."""
    os.umask(0o022)  # the node's account must be able to pass through new folders
    os.chdir("/")  # root may be unable to read a home on NFS
    try:
        layout = own_layout()
        installation = Installation(layout, layout.python, base_python)
        with installation.locked():
            _reply(RESULT, None)
            while _serve_call(installation):
                pass
    except (ConfigError, OSError) as error:
        _reply(ERROR, str(error))


def _serve_call(installation: Installation) -> bool:
    try:
        method, arguments = pickle.load(sys.stdin.buffer)
    except EOFError:
        return False
    try:
        _reply(RESULT, getattr(installation, method)(*arguments))
    except (ConfigError, OSError) as error:
        _reply(ERROR, str(error))
    return True


def _reply(kind: str, content: object) -> None:
    print(kind + json.dumps(content, default=_plain), flush=True)


def _plain(value: Any) -> object:
    return b64encode(value).decode() if isinstance(value, bytes) else asdict(value)
