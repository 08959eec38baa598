"""A fork server: python -m tests.support.forks.server FOLDER NAME LISTENER

It imports what a node or a command needs, and forks a process for each request. It ends when its stdin is closed.
"""

import gc
import io
import json
import os
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module
from importlib.metadata import version

from kvstore.cli.entry_point import make_registry
from kvstore.cli.node_process import GRPC_EXPERIMENTS
from tests.support.forks.servers import COMMANDS, forked_nodes

COMMAND_MODULES = ("kvstore.client.sync.client", "kvstore.local.clusters", "uvloop")
NODE_MODULES = ("kvstore.gateway.gateways", "kvstore.server.main", "kvstore.server.fault_injection.injector", "uvloop")


def preload(name):
    make_registry()
    if name != COMMANDS:
        # A node sets this variable before it imports gRPC, which reads it only then.
        release = version("grpcio").rpartition(".")[0]
        os.environ.setdefault("GRPC_EXPERIMENTS", GRPC_EXPERIMENTS.get(release, ""))
    for module in COMMAND_MODULES if name == COMMANDS else NODE_MODULES:
        import_module(module)
    gc.freeze()  # otherwise the collector of each child would copy all pages


def accept_in_child(listener):
    """Fork for each connection, and return it in the child. The server itself never returns."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel reaps the children
    while True:
        readable, _, _ = select.select([listener, sys.stdin], [], [])
        if sys.stdin in readable:
            os._exit(0)

        connection, _ = listener.accept()
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            listener.close()
            return connection
        connection.close()


def fork_and_report(connection):
    """Fork again, and return the request and its streams in the child. The parent reports its id and its exit code."""
    _, streams, _, _ = socket.recv_fds(connection, 1, 3)
    with connection.makefile("rb") as lines:
        request = json.loads(lines.readline())

    pid = os.fork()
    if pid == 0:
        connection.close()
        return request, streams

    for stream in (*streams, 0, 1, 2):  # a reader of pytest's output would otherwise wait for a node that was left
        os.close(stream)
    connection.sendall(b"%d\n" % pid)
    _, status = os.waitpid(pid, 0)
    with suppress(BrokenPipeError):  # the exit code of a node has no reader
        connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
    os._exit(0)


def take_streams(streams):
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)

    # The old object remembers that the server's stdin cannot seek.
    reader = io.BufferedReader(io.FileIO(0, closefd=False))
    sys.stdin = io.TextIOWrapper(reader, sys.stdin.encoding, sys.stdin.errors, newline="\n")


def take_environment(request):
    if request["is_detached"]:
        os.setsid()
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))


def main(folder, name, listener):
    preload(name)
    connection = accept_in_child(socket.socket(fileno=int(listener)))
    request, streams = fork_and_report(connection)

    take_streams(streams)
    take_environment(request)
    if request["is_gated"] and not sys.stdin.readline():
        return

    sys.argv = request["words"]
    with forked_nodes(folder):  # for `kvstore local`
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
