"""Logs the first plain put that has added a sibling. The mode allows that, but the put often lacks `replace`."""

import logging
from typing import Final

from kvstore.client.values.records import KeyspaceInfo

_REPORTED_KEYSPACES_MAX: Final = 16
_keyspaces_with_siblings: set[str] = set()

sibling_log = logging.getLogger("kvstore.client.siblings")
"""A program that collects siblings on purpose can silence this logger."""


def report_added_sibling(info: KeyspaceInfo) -> None:
    """Warn once for a keyspace that a put has met a value. With a resolver, only the 101st such put would fail."""
    reported = _keyspaces_with_siblings
    if info.conflicts == "siblings" and info.name not in reported and len(reported) < _REPORTED_KEYSPACES_MAX:
        reported.add(info.name)
        sibling_log.warning(
            "a put in keyspace %s has added a sibling to an existing value: pass replace=True to overwrite it, or "
            "context=record to replace what was read", info.name,
        )  # fmt: skip
