"""Entries of a conflict ledger."""

from kvstore.clocks.hybrid_clock import timestamp_at
from kvstore.core.ids import Millis
from kvstore.v1 import admin_pb2 as pb

WALL = 1_700_000_000_000


def lost(number: int, key: bytes = b"user:1", value: bytes | None = b"old", **more: object) -> pb.LostValue:
    loser = pb.LostVersion(value=value, stamp=timestamp_at(Millis(WALL - 5_000)), **more)  # type: ignore[arg-type]
    winner = pb.LostVersion(value=b"new", stamp=timestamp_at(Millis(WALL - 4_000)))
    return pb.LostValue(
        operation=f"7f3a-{number:x}", key=key, reason="lww", partition=2, node="n3",
        noted=timestamp_at(Millis(WALL + number)), loser=loser, winner=winner,
    )  # fmt: skip
