"""The commits of causal transactions, as clients send them to a multileader partition.

    CausalCommits := [12, the fields of a CommandBatch, [CausalCommit ...]]
    CausalCommit  := [number of its commands, [[key, digest] ...]]

The leader executes the commands of a transaction if the keys that it has read still have these digests. It logs only
the writes. A node that does not know the tag refuses the batch, so checks are never ignored.
"""

from hashlib import blake2b
from itertools import pairwise
from typing import Annotated, Final

import msgspec

from kvstore.core.errors import InvalidRequest, WrongMode
from kvstore.data_model.commands import CommandBatch, check_command, check_key

CAUSAL: Final = "causal"
DIGEST_BYTES: Final = 16


class CausalCommit(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One transaction. It has the next `writes` commands of its batch."""

    writes: Annotated[int, msgspec.Meta(ge=1)]
    checks: list[tuple[bytes, bytes]]


class CausalCommits(CommandBatch, frozen=True, tag=12):
    """Transactions of one client, each of which is atomic by itself."""

    transactions: list[CausalCommit]

    @property
    def checked_keys(self) -> list[bytes]:
        return [key for each in self.transactions for key, _ in each.checks]

    @property
    def keys(self) -> list[bytes]:
        """The keys that are written or checked."""
        return [command.key for command in self.commands] + self.checked_keys

    def check(self, value_bytes_max: int) -> None:
        """Raises EmptyKey, KeyTooLarge, ValueTooLarge or InvalidRequest."""
        if not self.atomic or sum(each.writes for each in self.transactions) != len(self.commands):
            raise InvalidRequest("a batch of transactions is atomic, and each command belongs to one of them")
        if any(one.sequence >= following.sequence for one, following in pairwise(self.commands)):
            raise InvalidRequest("operation numbers must ascend")
        for command in self.commands:
            check_command(command, value_bytes_max)
            if command.context:
                raise InvalidRequest("a write of a transaction has no context: it replaces the values of its leader")
        for key in self.checked_keys:
            check_key(key)


def record_digest(record: bytes | None) -> bytes:
    """Return the digest of a record as readers get it. Its context alone would miss the removal of a sibling."""
    return blake2b(record or b"", digest_size=DIGEST_BYTES).digest()


def check_causal_keyspace(name: str, mode: str, conflicts: str) -> None:
    """Raise WrongMode unless a keyspace with these settings has causal transactions."""
    if mode != "multileader":
        raise WrongMode(
            f"the level causal is for multileader mode, and {name!r} is {mode}: leave the level out, which makes it "
            "serializable"
        )
    if conflicts == "lww":
        raise WrongMode(
            f"keyspace {name!r} has conflicts=lww, which could drop a part of a transaction: use a keyspace with "
            "siblings, CRDTs or a merge function"
        )
