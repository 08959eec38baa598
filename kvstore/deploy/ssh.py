"""Installs the folder of a host with the user's own `ssh`, so that its keys, jump hosts and prompts work as usual."""

import io
import os
import secrets
import shlex
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from kvstore.deploy.host_folder import HostFolder

SCRIPT: Final = Path(__file__).with_name("install.sh")
_STDIN, _STDERR = 0, 2


@dataclass(frozen=True, slots=True, kw_only=True)
class SshInstaller:
    wheel: Path
    python: str
    uses_sudo: bool
    starts: bool

    def install(self, folder: HostFolder) -> bool:
        """Return whether it succeeded. The output of the host goes to standard error. Raises OSError.

        Copying needs standard input, and so does a password prompt of sudo. They therefore get a connection each.
        """
        copy = PurePosixPath("/tmp", f"kvstore-{secrets.token_hex(8)}")  # root may be unable to read a home on NFS
        unpack = f"mkdir -m 700 {copy} && tar -xmof - -C {copy}"
        if subprocess.run(_ssh(folder.host, unpack), input=self._archive(folder), stdout=_STDERR).returncode:
            return False
        words = ["sh", f"{copy}/{SCRIPT.name}", self.python]
        if self.uses_sudo:
            words = ["sudo", "-H", *words]
        if not self.starts:
            words.append("--no-start")
        script = f"trap 'rm -rf {copy}' EXIT; trap 'exit 1' HUP INT TERM; {shlex.join(words)}"
        terminal = "-t" if self.uses_sudo and os.isatty(_STDIN) else "-n"
        return subprocess.call(_ssh(folder.host, script, terminal), stdout=_STDERR) == 0

    def _archive(self, folder: HostFolder) -> bytes:
        content = io.BytesIO()
        with tarfile.open(fileobj=content, mode="w", dereference=True) as archive:
            for file in (SCRIPT, self.wheel):
                archive.add(file, file.name)
            for file in folder.files:
                archive.add(file, f"host/{file.name}")
        return content.getvalue()


def _ssh(host: str, script: str, terminal: str = "-T") -> list[str]:
    """The login shell of the host may be no POSIX shell, so it only starts one."""
    return ["ssh", terminal, "--", host, shlex.join(["sh", "-c", script])]
