"""Reads configuration files. `kvstore/node/config/__init__.py` defines their content."""

from dataclasses import replace
from pathlib import Path

from kvstore.core.errors import ConfigError
from kvstore.node.config import NodeConfig, parse_config


def read_config(path: str | Path) -> NodeConfig:
    """Read a node's configuration. Relative paths are resolved from the folder of the file. Raises ConfigError."""
    file = Path(path)
    config = parse_config(read_text(file), str(file))
    if password_file := config.auth.root_password_file:
        config = replace(
            config, auth=replace(config.auth, root_password_file=str(file.absolute().parent / password_file))
        )
    data = (file.absolute().parent / config.node.data).resolve()
    # not resolved: a renewal may change where a symbolic link leads
    tls = config.tls
    ca, cert, key = (path and str(file.absolute().parent / path) for path in (tls.ca, tls.cert, tls.key))
    tls = replace(tls, ca=ca, cert=cert, key=key)
    return replace(config, node=replace(config.node, data=str(data)), tls=tls)


def read_text(path: str | Path) -> str:
    """Read a text file without its byte-order mark. Raises ConfigError if it cannot be read or is not UTF-8."""
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ConfigError(f"{path}: expected UTF-8 text, got other bytes at {error.start}") from error
