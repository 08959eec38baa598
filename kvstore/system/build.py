"""The version of this build, such as `2.0.20270131080000+g1a2b3c4d`: the release, and the commit's time and hash.

The time, in UTC, makes a later commit an upgrade for pip. Unlike a tag or a count of commits, it is also known in a
shallow clone and in an archive. The build backend runs this file by itself, so it imports nothing of kvstore.
Older Pythons must be able to run it, because pip builds the metadata before it can say that they are too old.
"""

import os
import subprocess
import time
from functools import cache
from pathlib import Path
from typing import Final

RELEASE: Final = "2.0"
STAMP_FILE: Final = "kvstore/system/build.txt"
"""Has the stamp in packages and archives. In a checkout it has a placeholder, which `git archive` replaces."""

_ROOT: Final = Path(__file__).parents[2]


def version() -> str:
    seconds, source = stamp().split()
    moment = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(seconds)))
    return f"{RELEASE}.{moment}+{source[:9]}"


@cache
def stamp() -> str:
    """Return the time of the source in seconds since 1970, and `g` with the hash of its commit, or else `local`."""
    # Git comes first, because a repository that was made from an archive keeps the stamp of that archive.
    return _commit_stamp() or _stored_stamp() or _files_stamp()


def _stored_stamp() -> str | None:
    try:
        text = (_ROOT / STAMP_FILE).read_text("ascii").strip()
    except OSError:  # a tool has bundled only the modules
        return None
    return None if text.startswith("$") else text


def _commit_stamp() -> str | None:
    if not (_ROOT / ".git").exists():  # git would find the repository of a surrounding project
        return None
    if any(_ROOT.glob("kvstore-*.dist-info")):  # `pip install --target` has put the package into another repository
        return None

    command = ["git", "log", "-1", "--no-show-signature", "--format=%ct g%H"]
    environment = {name: value for name, value in os.environ.items() if name != "GIT_DIR"}
    try:
        return subprocess.check_output(command, cwd=_ROOT, env=environment, stderr=subprocess.PIPE, text=True).strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def _files_stamp() -> str:
    """Return the stamp of a copy without git, as in the build of a container image."""
    changed = max((file.stat().st_mtime for file in (_ROOT / "kvstore").rglob("*.py")), default=0)
    return f"{int(changed)} local"
