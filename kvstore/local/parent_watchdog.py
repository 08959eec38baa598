"""Ends a local cluster when the process that created it is gone: python -m kvstore.local.parent_watchdog FOLDER

Its stdin is a pipe whose other end only the creating process holds. The kernel closes it however that process ends,
even by SIGKILL. Paused nodes do not prevent this, and nodes that other processes started later are ended as well,
because they are in the cluster's stored state.
"""

import sys

from kvstore.core.errors import NotConnected
from kvstore.local.cluster import ProcessCluster


def watch(folder: str) -> None:
    """Wait for the end of stdin, then take the cluster down, unless that was already done."""
    sys.stdin.buffer.read()
    try:
        ProcessCluster(folder).down()
    except NotConnected:
        return


if __name__ == "__main__":
    watch(sys.argv[1])
