"""The administrator's profile in the client's configuration file, by which `kvstore -c NAME` finds the cluster."""

import tomllib
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import quote

import tomlkit

from kvstore.client.arguments.config import config_path, read_config_file
from kvstore.core.errors import ConfigError
from kvstore.deploy.host.layout import CA_FILE, PASSWORD_FILE


def profile_text(name: str, addresses: Sequence[str], admin: Path) -> str:
    admin = admin.resolve()
    url = f"kvs://{','.join(addresses)}/?ca={quote(str(admin / CA_FILE))}"
    profile = {"url": url, "user": "root", "password_file": str(admin / PASSWORD_FILE)}
    return tomlkit.dumps({"profiles": {name: profile}})


def has_profile(name: str) -> bool:
    return name in read_config_file(config_path()).profiles


def add_profile(name: str, text: str) -> None:
    """Append the profile to the file, whose other content stays as it is. Raises ConfigError or OSError."""
    file = config_path()
    if has_profile(name):
        raise ConfigError(f"{file} has a profile {name} already: choose another name, or remove the profile")
    if file.exists():
        text = f"\n{text}"
        try:
            tomllib.loads(file.read_bytes().decode("utf-8-sig") + text)
        except ValueError:  # also for UTF-16, to which UTF-8 cannot be appended
            raise ConfigError(
                f"{file} cannot be extended: save it as UTF-8, with profiles as tables, [profiles.NAME]"
            ) from None
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)
    with file.open("a", encoding="utf-8") as opened:
        opened.write(text)
