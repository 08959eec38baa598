"""A real nginx in front of a node, with the configuration of the manual."""

import getpass
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

GUIDE = Path(__file__).parents[2] / "docs/guides/http.md"
NGINX = shutil.which("nginx")
needs_nginx = pytest.mark.skipif(NGINX is None, reason="nginx is not installed")


def documented_configuration(page=GUIDE, language="nginx"):
    return re.search(rf"```{language}\n(.*?)```", page.read_text(), re.DOTALL)[1]


@contextmanager
def nginx(folder, node_address, configuration):
    """Yield the address of the proxy. Its `http` block compresses everything, as that of many sites does."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        site = re.sub(r"127\.0\.0\.1:7[45]01", node_address, configuration).replace("127.0.0.1:8080", address)
        paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (folder / "nginx.conf").write_text(
            f"daemon off; user {getpass.getuser()}; pid nginx.pid; error_log stderr; events {{}}\n"
            f"http {{ access_log off; gzip on; gzip_types *; {paths}\n{site} }}"
        )
        process = subprocess.Popen(
            [NGINX, "-p", folder, "-c", "nginx.conf", "-e", "stderr"],
            env={"NGINX": f"{listener.fileno()};"},  # it inherits the socket, as in an upgrade
            pass_fds=[listener.fileno()],
        )
    with process:
        try:
            yield address
        finally:
            process.terminate()
