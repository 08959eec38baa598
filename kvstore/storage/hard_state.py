"""Raft hard state of a group: its term and vote, written as one row.

row b(group) := record(term:8 voted:1 node)      voted: 1 if there is a vote, then the node's name in UTF-8
"""

from struct import Struct
from struct import error as StructError

from kvstore.core.checksummed import seal, unseal
from kvstore.core.errors import Corruption
from kvstore.core.ids import GroupId, NodeId, Term
from kvstore.core.log_entries import INITIAL_HARD_STATE, HardState
from kvstore.storage.engine import Batch, Reader
from kvstore.storage.keys import hard_state_key

_HEAD = Struct(">QB")


def put_hard_state(batch: Batch, group: GroupId, hard_state: HardState) -> None:
    """Add the hard state to a batch. It must be on disk before any message that depends on it is sent (Raft §5.2)."""
    name = (hard_state.voted_for or "").encode()
    batch.put_log(hard_state_key(group), seal(_HEAD.pack(hard_state.term, hard_state.voted_for is not None) + name))


def load_hard_state(reader: Reader, group: GroupId) -> HardState:
    """Load the hard state; INITIAL_HARD_STATE if the group has none yet. Raises Corruption, because a guess could lead
    to a second vote.
    """
    row = reader.get(hard_state_key(group))
    if row is None:
        return INITIAL_HARD_STATE
    return decode_row(group, row)


def decode_row(group: GroupId, row: bytes) -> HardState:
    """Decode the hard state from its row. Raises Corruption naming the group."""
    what = f"group {group}: its hard state"
    body = unseal(row, what)
    try:
        term, voted = _HEAD.unpack_from(body)
        name = body[_HEAD.size :].decode()
    except (ValueError, StructError) as error:
        raise Corruption(f"{what} cannot be decoded: {error}", group=group) from error
    return HardState(Term(term), NodeId(name) if voted else None)
