"""Waits until the replicas of all keyspaces agree. Each mode shows that in its own way.

leader        every replica has applied the same log entry, and the partition has a leader
multileader   no replica knows of a write that another one lacks
leaderless    no hint waits, and a comparison of each pair of replicas finds no difference
"""

from asyncio import sleep
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kvstore.client.rpc.admin_calls import call_admin
from kvstore.client.rpc.runtime import ClientRuntime
from kvstore.client.status.status_reports import fetch_reports
from kvstore.client.values.results import RepairResult
from kvstore.core.errors import KvError, Unavailable
from kvstore.core.text_format import format_count
from kvstore.v1 import admin_pb2 as pb
lazy from kvstore.client.status.cluster_view import LEADER, METADATA_GROUP, Report

SETTLE_TIMEOUT_S: Final = 90.0
"""Long enough for two rounds of anti-entropy, which repairs what no hint covers."""
POLL_INTERVAL_S: Final = 0.2
STATUS_TIMEOUT_S: Final = 5.0
_REASONS_SHOWN: Final = 3


async def wait_for_agreement(runtime: ClientRuntime, ignored: Collection[str], deadline: float) -> None:
    """Wait until the replicas agree, apart from those on the `ignored` nodes. Raises Unavailable with the reasons."""
    while True:
        try:
            reasons = await _disagreements(runtime, ignored, deadline)
        except KvError as error:
            if not error.retryable:
                raise
            reasons = [str(error)]
        if not reasons:
            return

        if runtime.clock() + POLL_INTERVAL_S >= deadline:
            raise Unavailable(
                f"the replicas do not agree yet: {'; '.join(reasons[:_REASONS_SHOWN])}. They cannot agree during a "
                "network fault, while repair is paused, or while clients keep writing"
            )
        await sleep(POLL_INTERVAL_S)


async def _disagreements(runtime: ClientRuntime, ignored: Collection[str], deadline: float) -> list[str]:
    # The last round has its full time, so that the error names the replicas and not a timeout.
    status_deadline = runtime.clock() + STATUS_TIMEOUT_S
    everyone = await fetch_reports(runtime, status_deadline, whole_cluster=True)
    reports = [report for report in everyone if report["node"] not in ignored]

    reasons = list(_unreachable_nodes(reports))
    if not reasons:
        reasons = [*_unapplied_entries(reports), *_undelivered_writes(reports, ignored)]
    if reasons or not any(entry.get("mode") == "leaderless" for report in reports for entry in report["groups"]):
        return list(dict.fromkeys(reasons))

    # A comparison costs the nodes much more than a status report, so it comes last.
    reply = await call_admin(runtime, pb.RepairRequest(check=True), max(deadline, status_deadline), repeatable=True)
    pairs = map(RepairResult.of, reply.pairs)
    return [str(pair) for pair in pairs if not pair.equal and pair.asker not in ignored and pair.peer not in ignored]


def _unreachable_nodes(reports: Sequence[Report]) -> Iterator[str]:
    names = {report["node"] for report in reports}
    for report in reports:
        if "groups" not in report:
            yield f"{report['node']} is down or cut off"
            continue
        for name, peer in report.get("peers", {}).items():
            if name in names and not peer["up"]:
                yield f"{report['node']} has no contact with {name}"


def _unapplied_entries(reports: Sequence[Report]) -> Iterator[str]:
    replicas: dict[int, list[Report]] = {}
    for report in reports:
        for entry in report["groups"]:
            if entry.get("mode", LEADER) == LEADER:
                replicas.setdefault(entry["group"], []).append(entry)

    for number, entries in replicas.items():
        name = "the cluster's metadata" if number == METADATA_GROUP else _name_of(entries[0])
        leaders = [entry for entry in entries if entry["role"] == "leader"]
        if not leaders:
            yield f"{name} has no leader"
        elif any(entry["applied"] != leaders[0]["last"] for entry in entries):
            yield f"a replica of {name} has not applied the whole log"


def _undelivered_writes(reports: Sequence[Report], ignored: Collection[str]) -> Iterator[str]:
    for report in reports:
        node = report["node"]
        for returned in report.get("undelivered", ()):
            if returned not in ignored:
                yield f"{returned} has been away, and has not delivered its writes yet"
        for owner, count in report.get("hints", {}).get("kept", {}).items():
            if count and owner not in ignored:
                yield f"{node} keeps {format_count(count, 'hint')} for {owner}"
        for entry in report["groups"]:
            if entry["standing"] == "recovering":
                yield f"{node} is still rebuilding {_name_of(entry)}"
            for peer, count in (entry.get("lag", {}) | entry.get("hints", {})).items():
                if count and peer not in ignored:
                    yield f"{peer} lacks {format_count(count, 'write')} that {node} has in {_name_of(entry)}"


def _name_of(entry: Report) -> str:
    return f"{entry['keyspace']} p{entry['partition']:02d}"
