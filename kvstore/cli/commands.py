"""Collects all verbs and backslash commands in the registry."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, TypeVar

from kvstore.cli.completion import COMPLETED_KEYS_MAX, Names, command_names
from kvstore.cli.connection import Connection, connect, require_database
from kvstore.cli.global_options import GLOBAL_OPTIONS, GlobalOptions
from kvstore.cli.other_commands import ALIASES
from kvstore.cli.registry import Availability, Registry
from kvstore.cli.shell import backslash
from kvstore.cli.verbs import (
    conflicts,
    crdt,
    data,
    export_keys,
    format_level,
    history,
    import_keys,
    inspect,
    keyspaces,
    local,
    lock,
    maintenance,
    merge_functions,
    meta,
    nodes,
    offline_leaders,
    siblings,
    top,
    transactions,
    watch,
)
from kvstore.core.errors import KvError

T = TypeVar("T")
TAB_TIMEOUT_S = 0.3
COMMANDS = (
    *data.COMMANDS,
    *watch.COMMANDS,
    *history.COMMANDS,
    *siblings.COMMANDS,
    *conflicts.COMMANDS,
    *crdt.COMMANDS,
    *transactions.COMMANDS,
    *lock.COMMANDS,
    *import_keys.COMMANDS,
    *export_keys.COMMANDS,
    *inspect.COMMANDS,
    *top.COMMANDS,
    *offline_leaders.COMMANDS,
    *maintenance.COMMANDS,
    *format_level.COMMANDS,
    *keyspaces.COMMANDS,
    *merge_functions.COMMANDS,
    *nodes.COMMANDS,
    *local.COMMANDS,
    *backslash.COMMANDS,
    *meta.COMMANDS,
)


def make_registry() -> Registry:
    """Return the registry with all commands, in the order in which help lists them."""
    return Registry(COMMANDS, GLOBAL_OPTIONS, names_for_tab, ALIASES)


def names_for_tab(given: Mapping[str, Any]) -> Names:
    """Return the names that bash, zsh and fish complete, given the options typed so far. Must be quick."""

    def query(read: Callable[[Connection, GlobalOptions], Iterable[T]]) -> Iterable[T]:
        """Return what the cluster or the embedded database answers within a moment, or nothing."""
        try:
            settings = replace(GlobalOptions.from_environment().with_given(given), timeout=TAB_TIMEOUT_S)
            require_database(settings)
            connection = connect(settings)
        except (KvError, ValueError):
            return []
        try:
            return list(read(connection, settings))
        except KvError:
            return []
        finally:
            connection.close()

    def keys_of(connection: Connection, settings: GlobalOptions, begun: bytes) -> Iterable[bytes]:
        if settings.key_format != "text":
            return []
        return connection.view(settings).scan(begun, limit=COMPLETED_KEYS_MAX, keys_only=True)

    return Names(
        keyspaces=lambda: query(lambda connection, _: (info.name for info in connection.client.list_keyspaces())),
        nodes=lambda: _nodes(given),
        clusters=_clusters,
        keys=lambda begun: query(lambda connection, settings: keys_of(connection, settings, begun)),
        commands=lambda: command_names(make_registry(), Availability.CLI),
    )


def _nodes(given: Mapping[str, Any]) -> Iterable[str]:
    from kvstore.local.clusters import attach

    try:
        return attach(given.get("cluster")).nodes
    except (KvError, OSError):
        return ()


def _clusters() -> Iterable[str]:
    from kvstore.local.clusters import list_clusters

    return [cluster.name for cluster in list_clusters()]
