"""The ring, status reports, metrics and errors, without the keyspaces that a user has no rights in."""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from google.protobuf.message import Message
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from kvstore.access.rights import METRICS, NO_RIGHTS, Right
from kvstore.core.claims import Claim
from kvstore.core.errors import UnknownKeyspace
from kvstore.core.staged_names import final_name
from kvstore.core.text_format import quoted
from kvstore.data_model.watch_groups import WATCH_GROUPS
from kvstore.server.access.caller import Caller
from kvstore.server.monitoring.metrics import Metrics
from kvstore.v1 import admin_pb2, ring_pb2

PUBLIC_STATUS: Final = frozenset({
    "node", "cluster", "timeline", "zone", "incarnation", "founded", "ready", "healthy", "epoch", "leads", "replicas",
    "requests_open", "bytes_open", "storage_bytes", "storage_bytes_max", "clock_ahead_ms", "peers", "hints", "hedged",
    "time_ahead_ms", "scrub", "conflicts", "transactions", "format_level", "unlisted", "keyspaces", "members",
    "takes_backups", "leader_zone", "version", "archive_bytes", "has_expired_certificate", "emptied",
    "partitions_lacking_replicas", "operations", "call_durations", "storage_free_bytes", "storage_file_bytes", "redis",
    "undelivered",
})  # fmt: skip
"""The fields of a status report that contain no keys and no names of keyspaces."""
HIDDEN_PROBLEMS: Final = "it has problems; the right to read the cluster shows them"


def restrict_reply(caller: Caller, request: Any, reply: Message) -> None:
    """Remove from the reply of an admin call what the caller may not see."""
    if isinstance(reply, ring_pb2.Ring):
        restrict_ring(caller, reply)
    elif isinstance(reply, admin_pb2.StatusReply):
        reply.nodes_json[:] = [status_for(caller, report) for report in reply.nodes_json]
        if obstacles := reply.stop_check.obstacles:
            obstacles[:] = problems_for(caller, list(obstacles))
    elif isinstance(reply, admin_pb2.ListConflictsReply):
        allowed = [value for value in reply.values if caller.allows(Right.READ, request.keyspace, value.key)]
        reply.ClearField("values")
        reply.values.extend(allowed)


def visible_keyspaces(caller: Caller | None) -> set[str] | None:
    """Return the names that `restrict_ring` keeps, so that no others need to be encoded; None for all."""
    return None if caller is None or caller.sees_all else {WATCH_GROUPS, *caller.keyspaces}


def restrict_ring(caller: Caller, ring: ring_pb2.Ring) -> None:
    """Remove the keyspaces in which the caller has no right."""
    if caller.sees_all:
        return
    # Staged keyspaces are those that a restore is still filling.
    for field in ("keyspaces", "staged"):
        visible = [each for each in getattr(ring, field) if each.name == WATCH_GROUPS or caller.sees(each.name)]
        ring.ClearField(field)
        getattr(ring, field).extend(visible)
    ring.restricted_to.user = caller.name
    ring.restricted_to.keyspaces.extend(caller.keyspaces)


def sees_busiest(caller: Caller) -> bool:
    """Return whether the caller may see the busiest keys, and the names and hosts of the busiest clients."""
    return caller.allows(Right.ADMIN)


def status_for(caller: Caller, report: bytes) -> bytes:
    """Return a node's status report, which is JSON, as the caller may see it."""
    if sees_busiest(caller):
        return report

    whole: dict[str, Any] = msgspec.json.decode(report)
    if "groups" not in whole:
        return report  # the node does not answer, or it reports the sizes of keyspaces that the caller sees
    if caller.allows(Right.READ):
        return msgspec.json.encode(whole | {"busiest": None})

    # Only the fields that are known to be public pass. The others are filtered, or present and empty.
    shown = {name: value for name, value in whole.items() if name in PUBLIC_STATUS}
    shown |= {
        "problems": problems_for(caller, whole["problems"]),
        "merge_functions": {},
        "moves": [],
        "backups": None,
        "busiest": None,
        "lost_writes": [],
        "warnings": [],
        "replacements": [],
        "advice": [],
        "zones": [],
        "split": None,
        "cancelled_split": None,
        "groups": [each for each in whole["groups"] if not each["keyspace"] or caller.sees(each["keyspace"])],
        "quotas": {name: usage for name, usage in whole.get("quotas", {}).items() if caller.sees(name)},
        # The embedded databases that synchronize a keyspace.
        "outside": [each for each in whole.get("outside", ()) if caller.allows(Right.READ, each["keyspace"])],
    }
    return msgspec.json.encode(shown)


def problems_for(caller: Caller, problems: list[str]) -> list[str]:
    """Return the problems of a node, whose texts may name keyspaces and keys, as the caller may see them."""
    is_starting = caller.rights is NO_RIGHTS and not caller.is_refused  # no user could log in to read them
    return problems if not problems or is_starting or caller.allows(Right.READ) else [HIDDEN_PROBLEMS]


class _VisibleMetrics(Collector):
    def __init__(self, caller: Caller, registry: CollectorRegistry) -> None:
        self._caller = caller
        self._registry = registry

    def collect(self) -> Iterator[Metric]:
        for family in self._registry.collect():
            family.samples = [sample for sample in family.samples if self._is_visible(sample.labels)]
            yield family

    def _is_visible(self, labels: dict[str, str]) -> bool:
        if group := labels.get("consumer_group"):  # its name may begin with the keys of another user
            return self._caller.allows(Right.READ, labels["keyspace"], group.encode())
        if {"keyspace", "queue"} <= labels.keys():
            return self._caller.allows(Right.READ, labels["keyspace"], labels["queue"].encode() + b"/")
        return not labels.get("keyspace") or self._caller.sees(labels["keyspace"])


def metrics_for(caller: Caller, metrics: Metrics) -> bytes:
    """Return the text for Prometheus, without the series of keyspaces that the caller has no right in."""
    if caller.sees_all or caller.allows(Right.READ, METRICS):
        return metrics.text()
    return generate_latest(_VisibleMetrics(caller, metrics.registry))


def visible_claims(caller: Caller | None, keyspace: str, claims: list[Claim]) -> list[Claim]:
    """Return the claims whose prefixes the caller may read or write."""
    name = final_name(keyspace)
    if caller is None or caller.allows(Right.READ, name):
        return claims
    return [each for each in claims if any(caller.allows(it, name, each.prefix) for it in (Right.READ, Right.WRITE))]


def unknown_keyspace_for(caller: Caller, error: UnknownKeyspace) -> UnknownKeyspace:
    """Return the error without its list of all keyspaces."""
    name = error.facts.get("keyspace")
    if caller.sees_all or not isinstance(name, str):
        return error
    return UnknownKeyspace(f"there is no keyspace {quoted(name)}", keyspace=name)
