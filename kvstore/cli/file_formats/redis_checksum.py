"""The checksum of Redis dumps, CRC-64/Jones: the remainder of the data, divided by a polynomial P.

A Python loop over the bytes would be slower than the rest of an import. But in this arithmetic P(x²) is P(x)², so P
with blocks of 2ⁿ bits in place of bits is a multiple of P. Dividing by that first keeps the checksum, and leaves only
64 blocks for the loop.
"""

from typing import Final

_POLYNOMIAL: Final = 0x95AC9329AC4BC9B5
"""With its bits reversed, and without the highest one."""
_DEGREE: Final = 64
_TERMS: Final = [bit for bit in range(_DEGREE) if _POLYNOMIAL >> bit & 1]
_BLOCK_BYTES: Final = 1024


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = (crc >> 1) ^ _POLYNOMIAL if crc & 1 else crc >> 1
    return crc


_TABLE: Final = [_crc_of_byte(byte) for byte in range(256)]


def crc64(data: bytes) -> int:
    crc = 0
    for byte in data:
        crc = _TABLE[(crc & 0xFF) ^ byte] ^ (crc >> 8)
    return crc


class Checksum:
    """Computes `crc64` of a stream."""

    def __init__(self) -> None:
        self._blocks: list[int] = []
        self._rest = bytearray()

    def update(self, data: bytes) -> None:
        self._rest += data
        while len(self._rest) >= _BLOCK_BYTES:
            self._blocks.append(int.from_bytes(self._rest[:_BLOCK_BYTES]))
            del self._rest[:_BLOCK_BYTES]
            if len(self._blocks) > _DEGREE:
                highest = self._blocks.pop(0)
                for term in _TERMS:
                    self._blocks[term] ^= highest

    def value(self) -> int:
        return crc64(b"".join(block.to_bytes(_BLOCK_BYTES) for block in self._blocks) + self._rest)
