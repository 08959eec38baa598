"""Short calls: a write or read of one key on a direct connection, and its answer, as MessagePack arrays.

With protobuf, each field that is set or read costs as much as a Python call. These structs have the attributes of
`Call`, `Reply` and their parts in kv.proto, so the same functions fill and read both forms. An attribute that a call of
one key never sets is a constant, and is not sent. Failures and all other messages remain protobuf.

The order of the fields is the format. A node refuses further ones, so they need an offer of their own (`FramedOffer`).
"""

from typing import Annotated, ClassVar, final

from msgspec import Meta, Struct
from msgspec.structs import asdict

from kvstore.v1 import kv_pb2 as pb

# Decoding checks the ranges that protobuf's types guarantee. MessagePack has no integer above 64 bits.
Uint64 = Annotated[int, Meta(ge=0)]
Uint32 = Annotated[int, Meta(ge=0, lt=1 << 32)]
EnumNumber = Annotated[int, Meta(ge=0, lt=1 << 31)]


class _Array(Struct, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """Defaults at the end are not sent."""


class ShortWrite(_Array):
    """See `Write` in kv.proto. It is always the first attempt."""

    commands: bytes = b""
    caller_wall: Uint64 = 0
    expires_at: Uint64 = 0
    after: bytes = b""
    acks: EnumNumber = 0
    write_quorum: Uint32 = 0
    sloppy: EnumNumber = 0
    only_node: str = ""

    spans: ClassVar = False
    divisible: ClassVar = False
    age_ms: ClassVar = 0
    to_first_leader: ClassVar = False
    quota_exemptions: ClassVar = ()
    bulk_calls: ClassVar = 0
    bulk_keys: ClassVar = 0
    never_waits: ClassVar = False
    ignores_claims: ClassVar = False


class ShortRead(_Array):
    """See `Read` in kv.proto."""

    keys: Annotated[list[bytes], Meta(max_length=1)] = []
    level: EnumNumber = 0
    after: bytes = b""
    read_quorum: Uint32 = 0
    is_validated: bool = False
    caller_wall: Uint64 = 0

    max_staleness_ms: ClassVar = 0
    as_of: ClassVar = 0
    lock: ClassVar = b""
    spans: ClassVar = False
    divisible: ClassVar = False
    to_first_leader: ClassVar = False
    digests: ClassVar = 0


@final
class ShortCall(_Array):
    """See `Call` in kv.proto. As there, a call without a body is a ping, and of two bodies the last one counts."""

    write: ShortWrite | None = None
    read: ShortRead | None = None
    id: Uint64 = 0
    group: Uint32 = 0
    deadline_ms: Uint32 = 0
    deadline_at: Uint64 = 0
    is_renewal: bool = False

    def WhichOneof(self, name: str) -> str | None:  # the name that protobuf uses
        return "read" if self.read is not None else "write" if self.write is not None else None

    def as_protobuf(self) -> pb.SessionRequest:
        """Return the same call as an ordinary message.

        >>> ShortCall(ShortWrite(b"x", acks=pb.ACKS_ALL), id=7).as_protobuf().calls[0].write.acks == pb.ACKS_ALL
        True
        """
        fields = {name: asdict(value) if isinstance(value, Struct) else value for name, value in asdict(self).items()}
        return pb.SessionRequest(calls=[fields])


class ShortReceipt(_Array):
    """See `Receipt` in kv.proto. The fields have the order of the node's `Receipt`."""

    mode: str
    group: Uint32
    partition: Uint32
    term: Uint64
    node: str
    acknowledged: Uint32 = 0
    on_disk: Uint32 = 0
    index: Uint64 = 0
    stamp: Uint64 = 0
    staleness_ms: Uint32 = 0
    by_lease: bool = False
    sloppy: bool = False
    siblings: Uint32 = 0
    repaired: Uint32 = 0
    position: bytes = b""
    covers_keyspace: bool = False
    covers_partition: bool = False
    repaired_nodes: tuple[str, ...] = ()
    queued_ms: Uint64 = 0
    answered_by: tuple[str, ...] = ()


@final
class ShortReply(_Array):
    """A `SessionReply` of kv.proto and its only `Reply` in one. It is never a failure."""

    id: Uint64
    clock_ms: Uint64
    receipt: ShortReceipt
    results: bytes = b""
    versions: bytes = b""

    failure: ClassVar = pb.Failure()

    def as_protobuf(self) -> pb.SessionReply:
        """Return the same answer as an ordinary message."""
        body = {"results": self.results} if self.results else {"versions": self.versions}
        reply = {"id": self.id, "receipt": asdict(self.receipt), **body}
        return pb.SessionReply(replies=[reply], clock_ms=self.clock_ms)
