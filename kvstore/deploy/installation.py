"""Puts the folder of a host in place. Repeating it updates the files, and never touches the data.

Failures raise ConfigError or OSError.
"""

import os
import pwd
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.core.errors import ConfigError
from kvstore.deploy.host_folder import (
    CONFIG_FILE,
    DATA_FOLDER,
    ENVIRONMENT_FILE,
    KEY_FILE,
    PASSWORD_FILE,
    UNIT_FILE,
    HostFolder,
)
from kvstore.deploy.layout import ACCOUNT, PROGRAM, Layout
from kvstore.deploy.service import run_tool
from kvstore.node.config import NodeConfig, parse_config
from kvstore.server.config_file import read_text
from kvstore.server.preflight import check_certificates
from kvstore.server.storage.data_directory import is_unused
from kvstore.system.files import replace_file
from kvstore.tls.pem import blocks_of, read_file

UNITS: Final = Path("/etc/systemd/system")
COMMAND_LINK: Final = Path("/usr/local/bin/kvstore")
HIDDEN_BY_UNIT: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
_DEFAULT_DATA: Final = re.compile(f'^data = "{DATA_FOLDER}"', re.MULTILINE)
_NOT_IN_UNITS: Final = re.compile(r"""["'\\$\x00-\x1f]""")


def install(source: HostFolder, layout: Layout) -> list[str]:
    """Return notes for the operator."""
    text = read_text(source.path / CONFIG_FILE)
    if layout.is_system:
        text = _DEFAULT_DATA.sub(f'data = "{layout.state / DATA_FOLDER}"', text)
    data = Path(os.path.normpath(layout.settings / parse_config(text, CONFIG_FILE).node.data))
    _check(source, layout, data)
    if layout.is_system:
        _create_account(layout)
    _create_folders(layout, data)
    notes = _replace_settings(layout.config_file, text, 0o644)
    for file in source.files:
        target = layout.settings / file.name
        if file.name == ENVIRONMENT_FILE:
            notes += _replace_settings(target, read_text(file), 0o600)
        elif file.name in (KEY_FILE, PASSWORD_FILE):
            replace_file(target, file.read_bytes(), 0o600, layout.owner)
        elif file.suffix == ".pem":
            replace_file(target, file.read_bytes(), 0o644)
    notes += check_installed(layout)
    if layout.is_system:
        _install_unit(source, layout, data)
        with suppress(OSError):  # the name is taken, or /usr is read-only
            COMMAND_LINK.symlink_to(Path(sys.executable).with_name("kvstore").resolve(strict=True))
    return notes


def check_installed(layout: Layout) -> list[str]:
    """Run check-config with the account and the environment of the node, and return its warnings."""
    words = [*PROGRAM, "node", "check-config", str(layout.config_file)]
    try:
        return run_tool(words, **layout.process_options()).splitlines()
    except PermissionError as error:
        raise ConfigError(f"the node's account may not use {error.filename}: install kvstore in /opt/kvstore") from None


def _check(source: HostFolder, layout: Layout, data: Path) -> None:
    """Refuse what can be seen before any file is changed."""
    if not source.config.tls.is_enabled:
        raise ConfigError(f"{source.path / CONFIG_FILE}: expected [tls], as `kvstore cluster init` writes it")
    check_certificates(source.config)
    if layout.config_file.exists():
        _check_same_node(source.config, HostFolder(layout.settings).config, data)
    elif layout.is_system and (UNITS / UNIT_FILE).exists():
        raise ConfigError(f"{UNITS / UNIT_FILE} belongs to a node that was set up in another way; nothing was changed")
    if not layout.is_system:
        return
    if data.is_relative_to(layout.settings):
        raise ConfigError(f'node.data: expected "{DATA_FOLDER}", or an absolute path outside of {layout.settings}')
    for path in (data, Path(sys.executable), Path(sys.base_prefix), Path(__file__).parents[1]):
        if _NOT_IN_UNITS.search(str(path)):
            raise ConfigError(f"{str(path)!r}: a systemd unit cannot name a path with quotes, $ or backslashes")
        if layout.has_systemd and any(map(path.is_relative_to, HIDDEN_BY_UNIT)):
            raise ConfigError(f"{path}: the unit hides home and temporary folders; use one below /opt or /srv")


def _check_same_node(new: NodeConfig, installed: NodeConfig, data: Path) -> None:
    """A second `cluster init` with the same names makes another cluster, which only its CA tells apart."""
    has_same_names = (new.cluster.id, new.node.id) == (installed.cluster.id, installed.node.id)
    has_other_ca = os.path.exists(installed.tls.ca) and _authorities(new).isdisjoint(_authorities(installed))
    if not has_same_names or has_other_ca:
        raise ConfigError(
            f"this host has node {installed.node.id} of cluster {installed.cluster.id}, and the folder has another "
            "name or another CA; nothing was changed. To start over, uninstall that node (docs/operate/deploy.md)"
        )
    if is_unused(data) and not is_unused(Path(installed.node.data)):
        raise ConfigError(
            f"node.data: the data is in {installed.node.data}: stop the node, and move it to {data} first"
        )


def _authorities(config: NodeConfig) -> set[str]:
    return set(blocks_of(read_file(config.tls.ca), "CERTIFICATE", config.tls.ca))


def _create_account(layout: Layout) -> None:
    try:
        pwd.getpwnam(ACCOUNT)
    except KeyError:
        home = str(layout.state)
        run_tool(["useradd", "--system", "--user-group", "--home-dir", home, "--shell", "/usr/sbin/nologin", ACCOUNT])


def _create_folders(layout: Layout, data: Path) -> None:
    """An empty mount point is given to the node, too. A folder with other content keeps its owner."""
    folders = [layout.state, layout.backups]
    if not data.is_relative_to(layout.state):  # there the node creates it
        folders.append(data)
    for folder in folders:
        folder.mkdir(0o700, parents=True, exist_ok=True)
        if layout.is_system and set(os.listdir(folder)) <= {"lost+found"}:
            os.chown(folder, *layout.owner)
    layout.settings.mkdir(exist_ok=True)


def _replace_settings(file: Path, text: str, mode: int) -> list[str]:
    """Keep the former content, which may have been edited on the host. Return a note if it differs."""
    notes = []
    if file.exists() and read_text(file) != text:
        previous = file.with_name(f"{file.name}.previous")
        replace_file(previous, file.read_bytes(), mode)
        notes.append(f"{file} has changed, and applies after `kvstore node restart`; {previous.name} is the former one")
    replace_file(file, text.encode(), mode)
    return notes


def _install_unit(source: HostFolder, layout: Layout, data: Path) -> None:
    """The unit is also written without a running systemd, because this may be an image that boots later."""
    drop_ins = UNITS / f"{UNIT_FILE}.d"
    drop_ins.mkdir(parents=True, exist_ok=True)
    replace_file(UNITS / UNIT_FILE, read_text(source.path / UNIT_FILE).encode(), 0o644)
    replace_file(drop_ins / "install.conf", _drop_in(layout, data).encode(), 0o644)
    if layout.has_systemd:
        run_tool(["systemctl", "daemon-reload"])
        run_tool(["systemctl", "enable", UNIT_FILE])


def _drop_in(layout: Layout, data: Path) -> str:
    python, *arguments = PROGRAM
    text = f"""\
# The paths of this host. `kvstore node install` replaces this file.

[Unit]
RequiresMountsFor="{data}"

[Service]
ExecStart=
ExecStart="{python}" {" ".join(arguments)} node run --config {layout.config_file}
ReadWritePaths="-{data}"
"""
    return text.replace("%", "%%")
