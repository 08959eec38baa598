"""Stores a node's decision to bootstrap or to join, and derives its configuration from the data directory.

So the list of peers may change after the first start: from then on it only supplies addresses. The file is written
before the manifest, and means nothing without one. It is not needed any more once the manifest has a member list.
"""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import msgspec

from kvstore.core.errors import ConfigError, Corruption
from kvstore.core.ids import ClusterId, NodeId
from kvstore.node.config import MemberConfig, NodeConfig
from kvstore.node.members.discovery import Bootstrap, Join, name_of, present_id
from kvstore.server.storage.data_directory import (
    DISCOVERY_FILE,
    Manifest,
    check_owner,
    locked,
    read_manifest,
    translate_errors,
)
from kvstore.system.files import fsync, fsync_folder

_DECISION: msgspec.json.Decoder[Bootstrap | Join] = msgspec.json.Decoder(Bootstrap | Join)


def store_decision(folder: Path, decision: Bootstrap | Join) -> None:
    """Write the file into an unused directory. It is durable on return. Raises KvError."""
    with translate_errors(folder):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with locked(folder), (folder / DISCOVERY_FILE).open("wb") as file:
            file.write(msgspec.json.encode(decision))
            file.flush()
            fsync(file.fileno())
        fsync_folder(folder)


def config_after(config: NodeConfig, decision: Bootstrap | Join) -> NodeConfig:
    """Return the configuration that carries a decision out."""
    if isinstance(decision, Join):
        return _with_lines(config, decision.id, [], decision.addresses)
    return _with_lines(config, config.node.id, [_at_listed_addresses(config, line) for line in decision.founders])


def resumed_config(config: NodeConfig) -> NodeConfig | None:
    """Return the configuration with which the data directory continues; None if it is unused. Raises KvError."""
    folder = Path(config.node.data)
    with translate_errors(folder):
        manifest = read_manifest(folder)
    if manifest is None:
        return None
    own_id = manifest.node if name_of(manifest.node) == config.node.id else NodeId(config.node.id)
    check_owner(manifest, ClusterId(config.cluster.id), own_id, str(folder))
    if manifest.member_list is not msgspec.UNSET:
        lines = [replace(line, id=present_id(line.id, manifest.member_list)) for line in config.peers]
        return _with_lines(config, own_id, lines)
    return config_after(config, _load_decision(folder) or _implied_decision(config, manifest))


def _load_decision(folder: Path) -> Bootstrap | Join | None:
    file = folder / DISCOVERY_FILE
    try:
        with translate_errors(folder):
            return _DECISION.decode(file.read_bytes()) if file.exists() else None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Corruption(f"{file} is damaged: {error}. Delete it, and start with all first nodes in the list") from None


def _implied_decision(config: NodeConfig, manifest: Manifest) -> Bootstrap:
    """Return the founders of a directory that began with `cluster.nodes`. That of a single node records none."""
    if not manifest.is_founded and config.peers:
        raise ConfigError(
            f"{config.node.data} was first used without --peers, and knows no other node. If it has data, list only "
            "this node here until another one has joined it; otherwise empty the directory"
        )
    return Bootstrap(tuple(line for line in config.cluster.nodes if line.id in manifest.members))


def _at_listed_addresses(config: NodeConfig, founder: MemberConfig) -> MemberConfig:
    listed = config.cluster.member(founder.id) or founder
    return replace(founder, client=listed.client, peer=listed.peer, http=listed.http)


def _with_lines(
    config: NodeConfig, own_id: str, lines: Iterable[MemberConfig], join: tuple[str, ...] = ()
) -> NodeConfig:
    by_id = {line.id: line for line in lines} | {own_id: replace(config.own_line, id=own_id)}
    cluster = replace(config.cluster, nodes=tuple(by_id.values()), join=join)
    return replace(config, node=replace(config.node, id=own_id), cluster=cluster)
