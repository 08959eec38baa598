"""Asks the running nodes of a cluster's folder, as `root`. Failures raise KvError."""

from collections.abc import Collection
from contextlib import suppress
from datetime import timedelta
from typing import Final

from kvstore.client.sync.client import Client, connect
from kvstore.core.errors import ConfigError, InvalidRequest, Unauthenticated, Unavailable
from kvstore.deploy.cluster_folder import ClusterFolder
from kvstore.deploy.host.layout import CA_FILE, PASSWORD_FILE
from kvstore.deploy.host_folder import HostFolder
from kvstore.local.process import readiness_problem
from kvstore.partitioning.keyspaces import MERGE_FUNCTION_PREFIX
from kvstore.partitioning.nodes import MembershipState
from kvstore.planning.cluster_plan import Member

CALL_S_MAX: Final = 15
HOLD_DAYS: Final = 7
"""The healthy time after which the hold of an upgrade ends, because fixes wait behind the next format level."""
_REMOVED: Final = (MembershipState.DEAD, MembershipState.GONE)


def _runs_on(member: Member, host: HostFolder) -> bool:
    return member.node == host.member.id or member.machine == host.machine


class LiveCluster:
    """It connects at the first question, because the nodes may not exist before."""

    def __init__(self, folder: ClusterFolder, timeout_s: float = CALL_S_MAX) -> None:
        self._folder = folder
        self._timeout_s = timeout_s
        self._ca = str(folder.admin / CA_FILE)
        self._connected: Client | None = None

    @property
    def _client(self) -> Client:
        if self._connected is None:
            url = f"kvs://{','.join(host.member.client for host in self._folder.hosts())}"
            file = self._folder.admin / PASSWORD_FILE
            try:
                self._connected = connect(
                    url, tls_ca=self._ca, user="root", password_file=file, timeout=self._timeout_s
                )
            except Unauthenticated as error:
                raise ConfigError(f"{file} must have the present password of root: {error}") from error
        return self._connected

    def close(self) -> None:
        if self._connected is not None:
            self._connected.close()

    def level(self) -> int:
        """Return the cluster's format level, which a release must be able to read (`core/format_levels.py`)."""
        levels = [report["format_level"]["level"] for report in self._client.status().nodes if "format_level" in report]
        if not levels:
            raise Unavailable("no node has reported its format level")
        return int(max(levels))

    def has_hold_without_end(self) -> bool:
        """Return whether a node holds the format level until an operator releases it."""
        levels = (report.get("format_level", {}) for report in self._client.status().nodes)
        return any(level.get("held") and not level.get("hold_left_ms") for level in levels)

    def hold_level(self) -> None:
        """Keep the cluster from raising its format level for `HOLD_DAYS`, so that an upgrade can be rolled back."""
        silent = self._client.hold_level(ends_after=timedelta(days=HOLD_DAYS))
        if not any(report.get("format_level", {}).get("held") for report in self._client.status().nodes):
            raise Unavailable(f"the format level could not be held: no answer from {', '.join(silent)}")

    def removed_nodes(self) -> set[str]:
        return {each.node for each in self._client.cluster.plan().members if each.state in _REMOVED}

    def retired_hosts(self, hosts: Collection[HostFolder]) -> list[HostFolder]:
        """Return the hosts whose first node was removed, and on which no member runs."""
        removed = self.removed_nodes()
        return [host for host in hosts if host.member.id in removed and not self.members_on(host)]

    def members_on(self, host: HostFolder) -> list[str]:
        return [each.node for each in self._members() if _runs_on(each, host)]

    def members_elsewhere(self, hosts: Collection[HostFolder]) -> list[str]:
        return [each.node for each in self._members() if not any(_runs_on(each, host) for host in hosts)]

    def _members(self) -> list[Member]:
        return [each for each in self._client.cluster.plan().members if each.state not in _REMOVED]

    def stop_obstacles(self, host: HostFolder) -> list[str]:
        """Return why the host may not stop now.

        It asks about the machine and about each of its nodes, because the node that answers may not know machines.
        """
        for name in dict.fromkeys([host.machine, *self.members_on(host)]):
            with suppress(InvalidRequest):  # it is no member
                if obstacles := self._client.cluster.stop_obstacles(name):
                    return list(obstacles)
        return []

    def missing_merge_functions(self, host: HostFolder) -> list[str]:
        """Return the functions that a keyspace uses and a node of the host lacks. Such a node is still ready."""
        rules = {keyspace.conflicts for keyspace in self._client.list_keyspaces()}
        used = {rule.removeprefix(MERGE_FUNCTION_PREFIX) for rule in rules if rule.startswith(MERGE_FUNCTION_PREFIX)}
        if not used:
            return []
        reports = {report["node"]: report for report in self._client.status().nodes if "merge_functions" in report}
        missing: set[str] = set()
        for node in self.members_on(host):
            if node not in reports:
                raise Unavailable(f"{node} has not reported its status")
            missing |= used.difference(reports[node]["merge_functions"])
        return sorted(missing)

    def readiness_problem(self, host: HostFolder, removed: Collection[str] = ()) -> str:
        """Return why a node of the host is not ready; empty if all are. This needs no login and raises nothing."""
        for node in host.nodes:
            if node.id not in removed and (problem := readiness_problem(node.http, ca=host.config.tls.ca)):
                return f"{node.id} at {node.http}: {problem}"
        return ""
