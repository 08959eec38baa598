"""Refuses the writes to claimed keys that do not come from a layer (`core/claims.py`).

The leader that takes a write from a client checks all of it, also the branches of other partitions. This prevents
accidents. It does not replace rights, because any client can mark a command.
"""

from collections.abc import Iterable

from kvstore.core.claims import Claims, admits, claim_of, is_stray, refusal_of_write
from kvstore.data_model.commands import Command, CommandBatch, Kind, PutBatch
from kvstore.partitioning.keyspace_table import KeyspaceTable, Place
from kvstore.transactions.messages import AnyBatch, CommitBatch, CommitRequest, PrepareRequest, decode_any


def check_claims(batch: AnyBatch, place: Place, keyspaces: KeyspaceTable) -> None:
    """Raises KeyClaimed, or MalformedFrame."""
    if type(batch) is CommitRequest:  # only this may reach other keyspaces
        for partition_id, data in batch.branches:
            other = keyspaces.place_of(partition_id)
            if other is not None and other.keyspace.claims and isinstance(branch := decode_any(data), PrepareRequest):
                _check_commands(other.keyspace.claims, branch.commands)
        return

    claims = place.keyspace.claims
    if not claims:
        return

    match batch:
        case PutBatch():
            _check_keys(claims, batch.keys)
        case CommandBatch():
            _check_commands(claims, batch.commands)
        case PrepareRequest() if batch.is_single_partition:  # any other is from a coordinator, which has checked it
            _check_commands(claims, batch.commands)
        case CommitBatch():
            for branches in batch.transactions:
                for branch in branches.values():
                    _check_commands(claims, branch.commands)


def _check_commands(claims: Claims, commands: list[Command]) -> None:
    for command in commands:
        claim = claim_of(claims, command.key)
        if claim is None or admits(claim, command.layer_mark):
            continue
        if not (command.kind == Kind.DELETE and is_stray(claim, command.key)):
            raise refusal_of_write(claim, command.key)


def _check_keys(claims: Claims, keys: Iterable[bytes]) -> None:
    for key in keys:
        if (claim := claim_of(claims, key)) is not None:
            raise refusal_of_write(claim, key)
