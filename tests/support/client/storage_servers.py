"""Servers for backups on loopback, and a relay in front of them that causes outages."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager, suppress
from math import inf
from threading import Thread

import pytest

from kvstore.local.ports import free_ports
from tests.support.client.schedules import eventually

SECRET = "a-dummy-secret"
WEED = shutil.which(os.environ.get("WEED", "weed"))

SFTP = """
import asyncio, sys, asyncssh

class Server(asyncssh.SSHServer):
    def password_auth_supported(self):
        return True

    def validate_password(self, username, password):
        return password == sys.argv[2]

async def main():
    server = await asyncssh.create_server(
        Server, "127.0.0.1", 0, server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")], gss_host=None,
        sftp_factory=lambda channel: asyncssh.SFTPServer(channel, chroot=sys.argv[1].encode()),
    )
    print(server.get_port(), flush=True)
    await asyncio.Future()

asyncio.run(main())
"""
FTP = """
import logging, sys
from pyftpdlib.handlers import FTPHandler
from pyftpdlib.servers import FTPServer

logging.basicConfig(level=logging.ERROR)
FTPHandler.auth_failed_timeout = 0
FTPHandler.authorizer.add_user("ada", sys.argv[2], sys.argv[1], perm="elradfmw")
server = FTPServer(("127.0.0.1", 0), FTPHandler)
print(server.address[1], flush=True)
server.serve_forever()
"""


@contextmanager
def file_server(protocol, folder):
    """Serve a folder to the user `ada`, and yield the port."""
    command = [sys.executable, "-c", {"sftp": SFTP, "ftp": FTP}[protocol], str(folder), SECRET]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield int(process.stdout.readline())
        finally:
            process.kill()


class Relay:
    """Passes connections to a port. After `bytes_left` it closes them, or drops their data if it `is_silent`."""

    def __init__(self, server_port):
        self.bytes_left = inf
        self.is_silent = False
        self._server_port = server_port
        self._writers = []
        self._loop = asyncio.new_event_loop()
        self._server = self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port = self._server.sockets[0].getsockname()[1]
        self._thread = Thread(target=self._loop.run_forever)
        self._thread.start()

    async def _serve(self, client_reader, client_writer):
        self._writers.append(client_writer)
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", self._server_port)
        await asyncio.gather(self._copy(client_reader, server_writer), self._copy(server_reader, client_writer))

    async def _copy(self, reader, writer):
        with suppress(OSError):
            while data := await reader.read(4096):
                self.bytes_left -= len(data)
                if self.bytes_left >= 0:
                    writer.write(data)
                elif not self.is_silent:
                    break
        writer.close()

    async def _disconnect(self):
        while self._writers:
            self._writers.pop().close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    def disconnect(self):
        asyncio.run_coroutine_threadsafe(self._disconnect(), self._loop).result()

    def close(self):
        self._loop.call_soon_threadsafe(self._server.close)
        self.disconnect()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class Seaweed:
    def __init__(self, folder):
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        ports = dict(zip(names, free_ports(len(names)), strict=True))
        self.port = ports["s3.port"]
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self._folder = folder
        self._options = [f"-{name}={port}" for name, port in ports.items()]
        self._options += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
        self._options += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-master.volumeSizeLimitMB=16"]

    def start(self):
        """The server takes its only user from the environment."""
        with (self._folder / "log").open("a") as log:
            command = [WEED, "server", "-s3", "-dir=.", "-volume.max=50", *self._options]
            self._process = subprocess.Popen(command, cwd=self._folder, stdout=log, stderr=log)
        eventually(self._takes_writes)

    def _takes_writes(self):
        import s3fs
        from botocore.exceptions import BotoCoreError

        assert self._process.poll() is None, (self._folder / "log").read_text()
        with suppress(OSError, BotoCoreError):
            files = s3fs.S3FileSystem(endpoint_url=self.endpoint)
            files.makedirs("backups", exist_ok=True)
            files.pipe_file("backups/probe", b"1")
            files.pipe_file("backups/probes/second", b"1")  # a new server may delay this write for 20 s
            return True
        return False

    def kill(self):
        self._process.kill()
        self._process.wait()


@contextmanager
def seaweed(folder):
    """Run an S3 server with the bucket `backups`. S3 clients get only its address and dummy credentials."""
    pytest.importorskip("s3fs")
    if WEED is None:
        pytest.skip("SeaweedFS is not installed")
    server = Seaweed(folder)
    variables = {
        "AWS_ENDPOINT_URL": server.endpoint,
        "FSSPEC_S3_ENDPOINT_URL": server.endpoint,
        "AWS_ACCESS_KEY_ID": "a-dummy-id",
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_MAX_ATTEMPTS": "1",
        "no_proxy": "127.0.0.1",
    }
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_"))]:
            patch.delenv(name)
        for name, value in variables.items():
            patch.setenv(name, value)
        patch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": server.endpoint})
        try:
            server.start()
            yield server
        finally:
            server.kill()
