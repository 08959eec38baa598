"""Writes the expiry of a CRDT as version 0.5 does, while a keyspace is below format level 6.

The entries have no scope, so the newest also hides updates that have not seen it. Only additions to a counter repeat
the expiry, so that one in transit does not bring an expired sum back.
"""

from kvstore.crdt.data_types import EMPTY_STORE, Dot, Leaf
from kvstore.crdt.maps import Fields
from kvstore.crdt.updates import Type
from kvstore.data_model import edits
from kvstore.data_model.commands import Command, Kind
from kvstore.replication.crdt.expiry import NEVER, Expiry, merged_entry, time_of


def with_expiry(
    content: Fields, entries: Leaf, command: Command, dot: Dot, timestamp: int, wall: int, *, is_created: bool
) -> Fields:
    """Return the whole value after a command, given its new content and the register before."""
    if not content:
        return content

    edit = edits.decode(command.value) if command.kind == Kind.EDIT else None
    present = merged_entry(entries) if entries else Expiry(0, 0, 0)
    is_addition = dot in content.get(Type.COUNTER, EMPTY_STORE)

    if isinstance(edit, edits.Expire):
        entries = {dot: Expiry(timestamp, time_of(edit, wall), present.created)}
    elif is_created and (entries or command.ttl_ms):
        entries = {dot: Expiry(timestamp, wall + command.ttl_ms if command.ttl_ms else NEVER, wall)}
    elif is_addition and entries:
        of_others = {each: entry for each, entry in entries.items() if each[0] != dot[0]}
        entries = {**of_others, dot: present}
    return {**content, Type.EXPIRY: entries} if entries else content


def stored_expiry(fields: Fields) -> int:
    """Return the `expires` of the sibling with this value. Nodes of all versions must compute the same record."""
    return merged_entry(fields[Type.EXPIRY]).expires if Type.EXPIRY in fields else 0
