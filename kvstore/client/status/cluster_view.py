"""Combines the status reports of all nodes: which nodes are up, the state of each partition, replication lag (pure).

Begin at `combine_reports`. `node/status/document.py` defines a report. Its `groups` have an entry for each listed
replica on the node. A report without `groups` is a stub for a node that did not answer.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from kvstore.core.recovery_advice import describe_rebuild
from kvstore.core.text_format import format_count, format_names
from kvstore.partitioning.split import EndedSplit, SplitProgress
from kvstore.planning.cluster_plan import Advice, ZoneLoss

METADATA_GROUP = 0
LEADER = "leader"
"""The mode whose partitions need a leader; in the other modes any replica takes writes."""
ALL_TO_ALL = "all-to-all"
"""The default topology of multileader partitions, which is not displayed."""
CLUSTER = "(cluster)"
"""Displayed instead of a keyspace for the group that stores the cluster's metadata."""
NO_ANSWER = "does not answer"
"""The problem of a node that sent no report, although no other node considers it down."""
QUOTA_WARNING = 0.9
BUSIEST_MAX = 10
UNUSED_BYTES_MIN = 96 << 20
"""Compaction is advised if the files exceed twice the data by this. The journal and the reserve take less."""
TWO_NODES = "a cluster of two nodes tolerates no failure, because its majority is both: add a third one"
UNREPORTED_VERSION = "0.1.0"
"""The version of all nodes whose reports have none."""

_NUMBERS = re.compile(r"(\d+)", re.ASCII)

Report = Mapping[str, Any]
"""One node's report, as in /api/v1/status. That of an unreachable node has only `node`, `healthy` and `problems`."""


class NodeView(msgspec.Struct, frozen=True):
    """State of one node."""

    id: str
    state: str
    """up, not ready (it runs, but cannot serve all its replicas) or DOWN."""
    zone: str | None = None
    leads: int | None = None
    replicas: int | None = None
    lag: int | None = None
    """Committed log entries that the node has not applied, in its worst replica set.

    For multileader partitions: writes that another leader has applied and this node has not.
    """
    open: int | None = None
    """Requests in progress, without the one that fetched the report."""
    disk: int | None = None
    disk_max: int | None = None
    hints: int = 0
    """Keys of leaderless keyspaces that the node remembers for other replicas, and hints it stores as a fallback
    node.
    """
    suspicion: float = 0.0
    """Highest φ of the failure detectors of the peers that consider the node up: how likely it has failed or is
    slow.
    """
    hedged: int = 0
    """Requests that the node has sent to an additional replica, because another one was slow, since its start."""
    problems: tuple[str, ...] = ()
    membership: str = "up"
    """Its state in the metadata: joining, up, leaving or dead."""
    is_drained: bool = False
    files: int | None = None
    """The size of its files, of which `disk` bytes are in use."""
    is_cut_off: bool = False
    """Whether it is DOWN for some peers, but answers the client or reaches another peer."""
    version: str | None = None
    archives: int | None = None
    """The part of `disk` with past writes that are kept beside the logs, for watches and backups."""


class OutageView(msgspec.Struct, frozen=True):
    """A member that sent no report, and that all other nodes consider down."""

    node: str
    down_ms: int | None
    """Time since its last message; None if that came before the start of all reporting nodes."""
    due_in_s: int | None = None
    """Time until its replicas are rebuilt on other nodes; 0 if that has begun, and None if it will not."""
    obstacle: str = "the metadata group has no leader that could do it"
    """Why some or all of them stay on it."""
    command: str = ""
    """Removes it for good."""
    is_rebuilt: bool = False
    """Whether all replicas that can move have moved."""

    @property
    def outlook(self) -> str:
        """What happens to its replicas, as sentences."""
        return describe_rebuild(self.due_in_s, self.obstacle, is_rebuilt=self.is_rebuilt)


class PartitionView(msgspec.Struct, frozen=True):
    """State of one partition as its leader reports it, or as all its replicas report it if any of them takes writes."""

    keyspace: str
    number: int
    group: int
    leader: str | None
    term: int
    up: tuple[str, ...]
    """Replicas known to be up, the leader first."""
    down: tuple[str, ...]
    lag: int
    """Entries (multileader: writes) that the slowest running replica has not stored yet."""
    commit: int
    mode: str = LEADER
    hints: int = 0
    """Leaderless: keys that its replicas remember for each other."""
    topology: str | None = None
    """Multileader: the replication topology, and the current hub if there is one: `star n1`."""
    stands_for: int = 1
    """This partition, and those of its Raft group that the reports do not list."""
    kept_tombstones: int = 0
    """Leaderless: tombstones that are overdue, because the transactions that wrote their keys are not settled."""

    @property
    def needs_leader(self) -> bool:
        """Whether the partition has no leader although its mode requires one."""
        return self.leader is None and self.mode == LEADER

    @property
    def state(self) -> str:
        """`ok`, or what is missing."""
        if self.needs_leader:
            return "NO LEADER"
        return "ok" if not self.down else f"{len(self.up)}/{len(self.up) + len(self.down)} up"


class OfflineLeaderView(msgspec.Struct, frozen=True):
    """State of an offline leader, an embedded database that synchronizes a keyspace, combined from all nodes."""

    name: str
    keyspace: str
    prefix: str
    connected: bool
    lag: int | None
    """Writes that it lacked at its last contact; None if it has not contacted any node since that node started."""
    heard_ms: int
    waiting: int | None = None
    """Writes that it had at its last contact, and a node lacks."""
    refused: bool = False
    problem: str = ""
    """Why the cluster does not take those writes."""


class ClusterView(msgspec.Struct, frozen=True):
    """State of the whole cluster."""

    cluster: str
    healthy: bool
    nodes: tuple[NodeView, ...]
    partitions: tuple[PartitionView, ...]
    """The group with the cluster's metadata comes first."""
    epoch: int = 0
    timeline: int = 0
    offline_leaders: tuple[OfflineLeaderView, ...] = ()
    problems: tuple[tuple[str, str], ...] = ()
    """(reporting node, problem). The nodes with the same problem follow each other."""
    node_warnings: tuple[str, ...] = ()
    """What nodes report about their certificates and listeners, each with its nodes."""
    leader_zone: str = ""
    """The zone that the nodes prefer for leaders; empty: none."""
    zones: tuple[ZoneLoss, ...] = ()
    """What the loss of each zone would stop. Empty if there is only one zone."""
    keyspaces: int = 0
    moves: tuple[Mapping[str, Any], ...] = ()
    """The changes of replicas in progress, as in a node's report."""
    quotas: tuple[tuple[str, int, int], ...] = ()
    """Each keyspace with a quota: its name, the largest size that a node has measured, and the quota."""
    lacking_replicas: int = 0
    """Number of partitions with fewer living replicas than their keyspace is to have."""
    backups: Mapping[str, Any] | None = None
    """The backup schedule, as in the report of the node that has read it last."""
    outages: tuple[OutageView, ...] = ()
    advice: tuple[Advice, ...] = ()
    split: SplitProgress | None = None
    cancelled_split: EndedSplit | None = None
    busiest_keys: tuple[tuple[str, str, int], ...] = ()
    """Keyspace, key and estimated operations a second. Only administrators get them."""
    busiest_clients: tuple[tuple[str, str, int], ...] = ()
    """The same with user and host."""

    @property
    def members(self) -> int:
        """Number of nodes that were not declared dead."""
        return sum(node.membership != "dead" for node in self.nodes)

    @property
    def versions(self) -> dict[str, list[str]]:
        """The nodes that answered, by the version that they run."""
        versions = sorted({node.version for node in self.nodes if node.version}, key=natural_order)
        return {version: [node.id for node in self.nodes if node.version == version] for version in versions}

    @property
    def warnings(self) -> list[str]:
        """What is weak in a cluster that may be healthy."""
        lacking = f"{format_count(self.lacking_replicas, 'partition')} with too few replicas: see kvstore cluster plan"
        versions = [f"{version} on {format_names(names)}" for version, names in self.versions.items()]
        return (
            [TWO_NODES] * (self.members == 2)
            + [lacking] * bool(self.lacking_replicas)
            + [f"the nodes run different versions: {'; '.join(versions)}"] * (len(versions) > 1)
            + list(self.node_warnings)
            + ([str(self.cancelled_split)] if self.cancelled_split else [])
            + ([self.backups["warning"]] if self.backups and self.backups["warning"] else [])
            + [
                f"{name} uses {used / quota:.0%} of its quota" + ": writes may not add data" * (used >= quota)
                for name, used, quota in self.quotas
                if used >= QUOTA_WARNING * quota
            ]
        )

    @property
    def up(self) -> int:
        """Number of nodes that answered."""
        return sum(node.state != "DOWN" for node in self.nodes)

    @property
    def data(self) -> list[PartitionView]:
        """The partitions that hold keys."""
        return [partition for partition in self.partitions if partition.group != METADATA_GROUP]

    @property
    def partition_count(self) -> int:
        """Number of partitions that hold keys, listed or not."""
        return sum(partition.stands_for for partition in self.data)

    @property
    def without_leader(self) -> int:
        """Number of partitions that cannot be served because they have no leader."""
        return sum(partition.stands_for for partition in self.data if partition.needs_leader)

    @property
    def under_replicated(self) -> int:
        """Number of partitions that are served although some of their replicas are down."""
        return sum(partition.stands_for for partition in self.data if partition.down and not partition.needs_leader)

    @property
    def hints(self) -> int:
        """Number of hints for replicas that were down."""
        return sum(node.hints for node in self.nodes)

    @property
    def kept_tombstones(self) -> int:
        return sum(partition.kept_tombstones for partition in self.partitions)


def combine_reports(reports: Sequence[Report], healthy: bool) -> ClusterView:
    """Combine the nodes' reports."""
    reports = _with_named_links(reports)
    answered = [report for report in reports if "groups" in report]
    newest = max(answered, key=lambda report: int(report["epoch"]), default={})
    partitions = tuple(_partitions(answered))
    committed = {partition.group: partition.commit for partition in partitions}

    members = newest.get("members", {})
    dead = [NodeView(name, "DOWN") for name in members.keys() - {report.get("node") for report in reports}]
    nodes = [*(_node(report, committed, answered) for report in reports), *dead]

    current = [report for report in answered if report["epoch"] == newest["epoch"]]
    moves = [report.get("moves", ()) for report in current]
    splits = [msgspec.convert(report["split"], SplitProgress) for report in current if report.get("split")]
    cancelled = [report["cancelled_split"] for report in current if report.get("cancelled_split")]

    quotas = dict(sorted(each for report in answered for each in report.get("quotas", {}).items()))
    backups = [report["backups"] for report in answered if report.get("backups")]

    return ClusterView(
        cluster=str(newest.get("cluster", "?")),
        healthy=healthy,
        nodes=tuple(sorted((_as_member(node, members) for node in nodes), key=lambda n: natural_order(n.id))),
        moves=tuple(max(moves, key=lambda each: sum(len(move["waits_for"]) for move in each), default=())),
        quotas=tuple((name, used, quota) for name, (used, quota) in quotas.items()),
        lacking_replicas=int(newest.get("partitions_lacking_replicas", 0)),
        backups=max(backups, key=lambda each: each["read_ms"], default=None),
        partitions=partitions,
        outages=tuple(_outages(nodes, answered)),
        advice=(*msgspec.convert(newest.get("advice", ()), tuple[Advice, ...]), *_compaction_advice(nodes)),
        split=max(splits, key=lambda each: (each.rows_total, each.waits_for), default=None),  # the leader's
        cancelled_split=msgspec.convert(cancelled[0], EndedSplit) if cancelled else None,
        epoch=int(newest.get("epoch", 0)),
        timeline=int(newest.get("timeline", 0)),
        offline_leaders=tuple(_offline_leaders(answered)),
        problems=tuple(_problems(reports)),
        leader_zone=newest.get("leader_zone", ""),
        zones=msgspec.convert(newest.get("zones", ()), tuple[ZoneLoss, ...]),
        busiest_keys=_busiest(answered, "keys"),
        busiest_clients=_busiest(answered, "clients"),
        node_warnings=_node_warnings(answered),
        keyspaces=newest.get("keyspaces")
        or len({each.keyspace for each in partitions if each.group != METADATA_GROUP}),
    )


def gets_heartbeats(report: Report, sender: str) -> bool:
    """Return whether the reporting node gets the heartbeats of another one."""
    return bool(report.get("peers", {}).get(sender, {}).get("up"))


def _with_named_links(reports: Sequence[Report]) -> list[Report]:
    """Correct the reports that call a running node down. One node alone cannot tell that from a cut link."""
    reporting = {report["node"] for report in reports if "groups" in report}
    connected = {name for report in reports for name in report.get("peers", ()) if gets_heartbeats(report, name)}
    misnamed = {f"{name} is down": name for name in reporting | connected}

    def corrected(report: Report) -> Report:
        peers = [misnamed[problem] for problem in report["problems"] if problem in misnamed]
        if not peers:
            return report
        verb = "runs" if len(peers) == 1 else "run"
        link = f"gets no messages from {format_names(peers)}, which {verb}; check the link between the peer addresses"
        return {**report, "problems": [link, *(each for each in report["problems"] if each not in misnamed)]}

    return [corrected(report) if "groups" in report else report for report in reports]


def _is_cut_off(stub: Report, reports: Iterable[Report]) -> bool:
    """Return whether a node without a report still runs, for example because only some peers miss its heartbeats."""
    name = stub.get("node", "?")
    opinions = {gets_heartbeats(report, name) for report in reports if name in report.get("peers", ())}
    return bool(stub.get("cut_off")) or opinions == {True, False}


def _busiest(answered: Sequence[Report], kind: str) -> tuple[tuple[str, str, int], ...]:
    rates: Counter[tuple[str, str]] = Counter()
    for sample in filter(None, (report.get("busiest") for report in answered)):
        for scope, name, rate in sample[kind]:
            rates[scope, name] += rate
    return tuple((scope, name, rate) for (scope, name), rate in rates.most_common(BUSIEST_MAX))


def _node_warnings(answered: Sequence[Report]) -> tuple[str, ...]:
    reporters: dict[str, set[str]] = {}
    for report in answered:
        for text in report.get("warnings", ()):
            reporters.setdefault(text, set()).add(report["node"])
    return tuple(f"{format_names(nodes)}: {text}" for text, nodes in reporters.items())


def _outages(nodes: Sequence[NodeView], answered: Sequence[Report]) -> Iterator[OutageView]:
    outlooks = {each["node"]: each for report in answered for each in report.get("replacements", ())}
    cut_off = {node.id for node in nodes if node.is_cut_off}
    for name in sorted((node.id for node in nodes if node.state == "DOWN"), key=natural_order):
        seen = [report["peers"][name] for report in answered if name in report.get("peers", ())]
        if not seen or any(peer["up"] for peer in seen):
            continue
        silences = [peer.get("heard_ms_ago") for peer in seen]
        down_ms = min((ms for ms in silences if ms is not None), default=None)
        if outlook := outlooks.get(name):
            command = "" if name in cut_off else outlook["command"]
            # A node of 0.9 does not report it, and the status has to name the upgrade step beside such a node.
            is_rebuilt = outlook.get("is_rebuilt", False)
            yield OutageView(name, down_ms, outlook["due_in_s"], outlook["obstacle"], command, is_rebuilt)
        else:
            yield OutageView(name, down_ms)


def _compaction_advice(nodes: Sequence[NodeView]) -> Iterator[Advice]:
    if any(node.state == "DOWN" for node in nodes):
        return  # quorums would have to wait for the node that compacts
    bloated = (node.id for node in nodes if (node.files or 0) > 2 * (node.disk or 0) + UNUSED_BYTES_MIN)
    if names := sorted(bloated, key=natural_order):
        yield Advice(
            f"the files of {format_names(names)} are much larger than the data",
            "Later writes reuse the space. To give it back to the file system:",
            f"kvstore node compact {' '.join(names)}",
        )


def _as_member(node: NodeView, members: Mapping[str, Any]) -> NodeView:
    found = members.get(node.id)
    return node if found is None else replace(node, membership=found["state"], is_drained=found["is_drained"])


def natural_order(name: str) -> tuple[tuple[bool, int, str], ...]:
    """Return a sort key that orders names by the numbers in them: n2 comes before n10."""
    return tuple((not part.isdecimal(), int(part) if part.isdecimal() else 0, part) for part in _NUMBERS.split(name))


def _node(report: Report, committed: Mapping[int, int], answered: Sequence[Report]) -> NodeView:
    name = str(report.get("node", "?"))
    problems = tuple(map(str, report.get("problems", ())))
    if "groups" not in report:
        return NodeView(name, "DOWN", problems=problems, is_cut_off=_is_cut_off(report, answered))
    # the log positions of other modes cannot be compared between replicas
    led = [entry for entry in report["groups"] if _has_leader_mode(entry)]
    lags = [committed.get(entry["group"], 0) - entry["applied"] for entry in led]
    lags += [entry.get("lag", {}).get(name, 0) for other in answered for entry in other["groups"]]
    return NodeView(
        name,
        "up" if report["ready"] else "not ready",
        zone=report["zone"],
        leads=report["leads"],
        replicas=report["replicas"],
        lag=max([0, *lags]),
        open=max(0, report["requests_open"] - 1),
        disk=report["storage_bytes"],
        files=report.get("storage_file_bytes"),
        archives=report.get("archive_bytes"),
        disk_max=report["storage_bytes_max"],
        hints=_hints(report),
        suspicion=max([0.0, *(_suspicion(other, name) for other in answered)]),
        hedged=report.get("hedged", {}).get("asked", 0),
        version=report.get("version", UNREPORTED_VERSION),
        problems=problems,
    )


def _suspicion(report: Report, name: str) -> float:
    peer = report.get("peers", {}).get(name, {})
    return float(peer.get("suspicion", 0.0)) if peer.get("up") else 0.0


def _hints(report: Report) -> int:
    kept: int = sum(report.get("hints", {}).get("kept", {}).values())
    return kept + sum(sum(entry.get("hints", {}).values()) for entry in report["groups"])


def _partitions(reports: Sequence[Report]) -> list[PartitionView]:
    seen: dict[int, list[tuple[str, Mapping[str, Any]]]] = {}
    unlisted: dict[str, int] = {}
    for report in reports:
        unlisted |= report.get("unlisted", {})
        for entry in report["groups"]:
            seen.setdefault(entry["group"], []).append((report["node"], entry))
    by_node = {report["node"]: report for report in reports}
    found = [
        _partition(members, by_node) if _has_leader_mode(members[0][1]) else _replicas(members)
        for members in seen.values()
    ]
    # Reports may list only some partitions of a Raft group. The first listed one stands for the unlisted ones.
    for index, members in enumerate(seen.values()):
        if rest := unlisted.pop(str(members[0][1].get("raft_group")), 0):
            found[index] = replace(found[index], stands_for=1 + rest)
    return sorted(
        found, key=lambda partition: (partition.group != METADATA_GROUP, partition.keyspace, partition.number)
    )


def _has_leader_mode(entry: Mapping[str, Any]) -> bool:
    return bool(entry.get("mode", LEADER) == LEADER)


def _partition(members: Sequence[tuple[str, Mapping[str, Any]]], reports: Mapping[str, Report]) -> PartitionView:
    """Return a partition of leader mode. `members` has the node and the report's entry of each replica."""
    leaders = [member for member in members if member[1]["role"] == "leader"]
    name, leading = max(leaders or members, key=lambda member: int(member[1]["term"]))
    down = [follower["node"] for follower in leading["followers"] if follower["down"]] if leaders else []
    up = [follower["node"] for follower in leading["followers"] if not follower["down"]] if leaders else []
    others = [node for node, _ in members if node != name] if not leaders else []
    lags = [leading["commit"] - follower["match"] for follower in leading["followers"] if not follower["down"]]

    # A leader whose report is missing still leads while a follower gets its heartbeats.
    followed = [entry["leader"] for node, entry in members if gets_heartbeats(reports[node], entry["leader"])]
    unreported = [] if leaders else [leader for leader in followed if leader not in reports][:1]
    return PartitionView(
        keyspace=str(leading["keyspace"]) if leading["group"] != METADATA_GROUP else CLUSTER,
        number=int(leading["partition"]),
        group=int(leading["group"]),
        leader=name if leaders else next(iter(unreported), None),
        term=int(leading["term"]),
        up=(*unreported, name, *up, *others),
        down=tuple(down),
        lag=max([0, *lags]) if leaders else 0,
        commit=int(leading["commit"]),
    )


def _replicas(members: Sequence[tuple[str, Mapping[str, Any]]]) -> PartitionView:
    """Return a leaderless or multi-leader partition. A replica is up if its node answered and it is not recovering."""
    entry = members[0][1]
    up = sorted((node for node, replica in members if replica["standing"] != "recovering"), key=natural_order)
    return PartitionView(
        keyspace=str(entry["keyspace"]),
        number=int(entry["partition"]),
        group=int(entry["group"]),
        leader=None,
        term=0,
        up=tuple(up),
        down=tuple(node for node in entry["replicas"] if node not in up),
        lag=max([0, *(lag for _, replica in members for peer, lag in replica.get("lag", {}).items() if peer in up)]),
        commit=0,
        mode=str(entry["mode"]),
        hints=sum(sum(replica.get("hints", {}).values()) for _, replica in members),
        topology=_topology(members),
        kept_tombstones=max(replica.get("kept_tombstones", 0) for _, replica in members),
    )


def _topology(members: Sequence[tuple[str, Mapping[str, Any]]]) -> str | None:
    """Return the topology and its hub. While the leaders disagree on the hub, return all the hubs they report."""
    hubs = {str(replica["hub"]) for _, replica in members if replica.get("hub")}
    return " ".join([str(members[0][1].get("topology", "")), *sorted(hubs, key=natural_order)]) or None


def _offline_leaders(reports: Iterable[Report]) -> list[OfflineLeaderView]:
    """Combine the reports on offline leaders. Each node knows only its own partitions and its own last contact."""
    by_name: dict[str, list[Mapping[str, Any]]] = {}
    for report in reports:
        for leader in report.get("outside", ()):
            by_name.setdefault(str(leader["name"]), []).append(leader)
    return [
        OfflineLeaderView(
            name=name,
            keyspace=str(reports[0]["keyspace"]),
            prefix=str(reports[0]["prefix"]),
            connected=any(leader["connected"] for leader in reports),
            lag=max((leader["lag"] for leader in reports if leader["lag"] is not None), default=None),
            heard_ms=max(int(leader["heard_ms"]) for leader in reports),
            waiting=max((leader["waiting"] for leader in reports if leader.get("waiting") is not None), default=None),
            refused=any(leader.get("refused") for leader in reports),
            problem=max(str(leader.get("problem", "")) for leader in reports),
        )
        for name, reports in sorted(by_name.items())
    ]


def _problems(reports: Sequence[Report]) -> list[tuple[str, str]]:
    """Return each problem with each node that has it.

    A node that did not answer is listed once, although every running node may report that it is down.
    """
    reporters: dict[str, list[str]] = {}
    for report in reports:
        for problem in dict.fromkeys(report["problems"]) if "groups" in report else ():
            reporters.setdefault(str(problem), []).append(str(report["node"]))
    for stub in (report for report in reports if "groups" not in report):
        node = str(stub.get("node", "?"))
        if witnesses := reporters.get(f"{node} is down"):
            del witnesses[1:]
        elif not _is_cut_off(stub, reports):
            reporters.setdefault(NO_ANSWER, []).append(node)
    return [(node, problem) for problem, nodes in reporters.items() for node in nodes]
