"""Asks a fork server for a process. As a program, it stands in for `python -m`: request.py SOCKET MODULE ARGUMENT...

It runs with `python -I -S`, so it can import only the standard library.
"""

import json
import os
import signal
import socket
import sys


def request_process(address, words, streams, environment, *, is_detached=False, is_gated=False):
    """Run a module with arguments. Return the process id, and a file that gets a line with the exit code.

    `streams` are the descriptors for stdin, stdout and stderr. A detached process gets a session of its own. A gated
    one waits for a line on stdin, as in kvstore/local/process.py.
    """
    umask = os.umask(0o022)
    os.umask(umask)
    request = {
        "words": list(words),
        "environment": dict(environment),
        "folder": os.getcwd(),
        "umask": umask,
        "is_detached": is_detached,
        "is_gated": is_gated,
    }

    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address)
        socket.send_fds(connection, [b"\n"], streams)
        connection.sendall(json.dumps(request).encode() + b"\n")
        replies = connection.makefile("rb")
    return int(replies.readline()), replies


def stand_in(address, *words):
    """Pass signals on to the forked process, and return its exit code as a shell would report it."""
    pid, replies = request_process(address, words, [0, 1, 2], os.environ)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, frame: os.kill(pid, received))

    code = int(replies.readline())
    was_killed = code < 0
    return 128 - code if was_killed else code


if __name__ == "__main__":
    sys.exit(stand_in(*sys.argv[1:]))
