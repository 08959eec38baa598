"""Convergence: after healing and delivery of all messages, every replica of a partition holds the same data."""

from collections.abc import Hashable, Mapping

from chaos.checkers.verdict import Checked, Verdict, verdict_of


def check(digests: Mapping[Hashable, Mapping[str, Hashable]]) -> Verdict:
    """Compare digests by partition and node. A partition without replicas is a finding too, since nothing was
    compared.
    """
    findings = []
    for partition, replicas in digests.items():
        groups: dict[Hashable, list[str]] = {}
        for node, digest in sorted(replicas.items()):
            groups.setdefault(digest, []).append(node)
        if not groups:
            findings.append(f"partition {partition}: no replica was compared")
        elif len(groups) > 1:
            differing = " and ".join(f"{', '.join(nodes)} ({_shorten(digest)})" for digest, nodes in groups.items())
            findings.append(f"partition {partition}: replicas differ: {differing}")
    return verdict_of(tuple(findings), checked=Checked(sum(map(len, digests.values())), "replica"))


def _shorten(digest: Hashable) -> str:
    text = digest.hex() if isinstance(digest, bytes) else str(digest)
    return text if len(text) <= 12 else f"{text[:12]}…"
