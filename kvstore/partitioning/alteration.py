"""Rules for changing the settings of an existing keyspace.

Most settings are defaults or limits of requests, and each node follows them when it gets the ring. Two kinds need more:

* The state machine of a leader partition depends on the history and the value limit. A partition begins with the
  settings of the keyspace's creation, and its group's log changes them (`AlterPartition`).
* Leaderless nodes get new quorums at different times, and older writes stay on as few replicas as they were. So a
  quorum is lowered only after all nodes use the larger ones (`with_larger_quorums`).

A leaderless keyspace `has_intents` if its transactions are turned on. A keyspace has a `home` only in an offline
leader, which is an embedded database that replicates it from a cluster (`nodes.py`).
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from kvstore.core.errors import InvalidRequest, KeyspaceExists
from kvstore.partitioning.keyspaces import CONFLICTS, Keyspace, Settings, check_settings

FIXED: Final = {
    "name": "`kvstore keyspace copy` fills a new keyspace",
    "mode": "the modes store values in different forms; `kvstore keyspace copy` fills a new keyspace",
    "partitions": "only a split adds some",
}
"""Settings that no alteration changes, with the reason and the alternative."""
LEADER_ONLY: Final = ("history_versions", "history_seconds")


def altered(keyspace: Keyspace, settings: Settings) -> Keyspace:
    """Return the next revision of a keyspace."""
    return replace(
        keyspace, settings=settings, revision=keyspace.revision + 1, created=keyspace.created or keyspace.settings
    )


def check_alteration(keyspace: Keyspace, after: Settings, nodes: Collection[str]) -> None:
    """Raise InvalidRequest unless a keyspace can get these settings. `nodes` are the members of the cluster."""
    before = keyspace.settings
    for name, reason in FIXED.items():
        if getattr(before, name) != getattr(after, name):
            raise InvalidRequest(f"the {name} of keyspace {keyspace.name} cannot change: {reason}")

    if before.replicas != after.replicas:
        raise InvalidRequest("another number of replicas moves data: stage that change and commit the plan")
    if before.hash_tags != after.hash_tags and before.partitions > 1:
        raise InvalidRequest(
            f"hash tags can be turned on or off only while a keyspace has one partition, and {keyspace.name} has "
            f"{before.partitions}: keys with braces would belong to other partitions; `kvstore keyspace copy` "
            "fills a new keyspace"
        )
    if before.has_intents and not after.has_intents:
        raise InvalidRequest(f"the transactions of keyspace {keyspace.name} cannot be turned off: {FIXED['name']}")
    if keyspace.home is not None:
        raise InvalidRequest(f"keyspace {keyspace.name} belongs to the cluster that this database has joined")

    check_settings(after)
    if after.mode != "leader" and any(getattr(before, name) != getattr(after, name) for name in LEADER_ONLY):
        raise history_error(after.mode)
    if after.hub not in ("", before.hub, *nodes):
        raise InvalidRequest(f"hub {after.hub!r}: there is no such node; choose one of {', '.join(sorted(nodes))}")
    if before.conflicts != after.conflicts:
        _check_conflicts(keyspace, after)


def history_error(mode: str) -> InvalidRequest:
    return InvalidRequest(
        f"history is for mode leader: a {mode} keyspace keeps no old versions, so leave out the settings of the history"
    )


def check_existing(existing: Settings, wanted: Settings, given: Collection[str]) -> None:
    """Raise KeyspaceExists if a keyspace differs for good from one that a program wants to create if it is absent.

    The mode always counts, and other settings if they are `given`. A difference that an alteration can cause or remove
    is accepted: an operator's change must not keep the program from starting.
    """
    if existing.mode != wanted.mode:
        name = "mode"
    elif "conflicts" in given and not _are_conflicts_related(existing, wanted):
        name = "conflicts"
    elif wanted.hash_tags and not existing.hash_tags and existing.partitions > 1:
        name = "hash_tags"
    else:
        return

    found = f"{name}={getattr(existing, name)}"
    raise KeyspaceExists(
        f"keyspace {existing.name!r} exists with {found}, not {getattr(wanted, name)}, and that cannot change: ask for "
        f"{found}, or choose another name",
        keyspace=existing.name,
    )


def _are_conflicts_related(one: Settings, other: Settings) -> bool:
    """Return whether `conflicts` is the same, or can change from either setting to the other."""
    if one.types and other.types:
        return set(one.types) <= set(other.types) or set(other.types) <= set(one.types)
    return one.conflicts == other.conflicts or (_keeps_siblings(one) and _keeps_siblings(other))


def _check_conflicts(keyspace: Keyspace, after: Settings) -> None:
    """Allow only changes after which the stored records mean the same, also on nodes that have the older ring."""
    before = keyspace.settings
    refused = f"conflicts of keyspace {keyspace.name} cannot change from {before.conflicts} to {after.conflicts}"
    if before.merges and after.merges:
        if not set(before.types) <= set(after.types):
            raise InvalidRequest(f"{refused}: keys may have the types that it would no longer allow")
    elif not (_keeps_siblings(before) and _keeps_siblings(after)):
        reason = (
            "CRDTs and plain values are stored in different forms"
            if before.merges or after.merges
            else "replicas that drop concurrent values would not agree with those that keep them"
        )
        raise InvalidRequest(f"{refused}: {reason}; `kvstore keyspace copy` fills a new keyspace")
    if keyspace.offline_leaders:
        names = ", ".join(leader.name for leader in keyspace.offline_leaders)
        raise InvalidRequest(f"{refused}: its offline leaders ({names}) keep the settings with which they joined")


def _keeps_siblings(settings: Settings) -> bool:
    return settings.conflicts == CONFLICTS[0] or bool(settings.function)


def quorums_overlap(settings: Settings) -> bool:
    """Return whether every leaderless read with the default quorum finds every acknowledged write."""
    return settings.mode == "leaderless" and settings.r + settings.w > settings.replicas and not settings.sloppy


def check_overlap(before: Settings, after: Settings) -> None:
    """Raise InvalidRequest if reads would no longer find every acknowledged write."""
    if quorums_overlap(before) and not quorums_overlap(after):
        reason = "hints would count" if after.sloppy else f"r={after.r} and w={after.w} of n={after.replicas}"
        raise InvalidRequest(
            f"reads of {after.name} could miss acknowledged writes ({reason}): keep r + w > n with strict quorums, or "
            "accept that with force (--force); nothing was changed"
        )


def with_larger_quorums(before: Settings, after: Settings) -> Settings:
    """Return the settings between two others. Their quorums overlap with the quorums of both.

    >>> before = Settings("carts", "leaderless")
    >>> between = with_larger_quorums(before, replace(before, read_quorum=1, write_quorum=3))
    >>> between.r, between.w
    (2, 3)
    """
    return replace(
        before,
        read_quorum=after.read_quorum if after.r > before.r else before.read_quorum,
        write_quorum=after.write_quorum if after.w > before.w else before.write_quorum,
    )
