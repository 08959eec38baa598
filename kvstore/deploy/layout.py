"""The paths and the account of an installed node. Root installs one for the system, and any other user for itself."""

import os
import pwd
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from kvstore.core.errors import ConfigError
from kvstore.deploy.host_folder import CONFIG_FILE, ENVIRONMENT_FILE
from kvstore.server.config_file import read_text

ACCOUNT: Final = "kvstore"
USER_FOLDER: Final = "kvstore-node"
"""In the home folder. install.sh knows it, too."""
PROGRAM: Final = (sys.executable, "-P", "-m", "kvstore")


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    settings: Path
    """The folder of the configuration and the certificates."""
    state: Path
    """The folder that contains the data directory."""
    backups: Path
    is_system: bool

    @property
    def config_file(self) -> Path:
        return self.settings / CONFIG_FILE

    @property
    def has_systemd(self) -> bool:
        """Whether systemd runs the node. The test is that of sd_booted(3)."""
        return self.is_system and Path("/run/systemd/system").is_dir()

    @property
    def owner(self) -> tuple[int, int]:
        """The user and group of the node."""
        if not self.is_system:
            return os.geteuid(), os.getegid()
        account = pwd.getpwnam(ACCOUNT)
        return account.pw_uid, account.pw_gid

    def process_options(self, **variables: str) -> dict[str, Any]:
        """Return the arguments of `Popen` that give a process the account and the environment of the node."""
        home = self.state if self.is_system else Path.home()
        environment = {"PATH": os.defpath, "HOME": str(home), **variables, **self._read_environment()}
        options = {"cwd": self.state, "env": environment, "umask": 0o077}
        if self.is_system:
            user, group = self.owner
            options |= {"user": user, "group": group, "extra_groups": os.getgrouplist(ACCOUNT, group)}
        return options

    def _read_environment(self) -> dict[str, str]:
        """Read the lines NAME=VALUE, whose values may be in quotes. Raises ConfigError."""
        file = self.settings / ENVIRONMENT_FILE
        lines = read_text(file).splitlines() if file.exists() else []
        variables = {}
        for number, line in enumerate(map(str.strip, lines), 1):
            if not line or line.startswith(("#", ";")):
                continue
            name, has_value, value = map(str.strip, line.partition("="))
            if not has_value or not name.isidentifier():
                raise ConfigError(f"{file}, line {number}: expected NAME=VALUE, without `export`")
            is_quoted = value.startswith(("'", '"')) and value.endswith(value[0])
            variables[name] = value[1:-1] if is_quoted else value
        return variables


SYSTEM: Final = Layout(
    settings=Path("/etc/kvstore"), state=Path("/var/lib/kvstore"), backups=Path("/var/backups/kvstore"), is_system=True
)


def own_layout() -> Layout:
    """Return the layout for this user. Raises ConfigError if the host's node has the other one."""
    if sys.platform != "linux":
        raise ConfigError("nodes are installed only on Linux: elsewhere, use `kvstore node run --config FILE`")
    if os.geteuid() == 0:
        caller = os.environ.get("SUDO_USER", "")
        if os.path.exists(os.path.expanduser(f"~{caller}/{USER_FOLDER}/{CONFIG_FILE}")):
            raise ConfigError(f"the node of this host is installed in ~{caller}/{USER_FOLDER}: leave sudo out")
        return SYSTEM
    if SYSTEM.settings.is_dir():
        raise ConfigError(f"the node of this host is installed in {SYSTEM.settings}: use sudo")
    folder = Path.home() / USER_FOLDER
    return Layout(settings=folder, state=folder, backups=folder / "backups", is_system=False)
