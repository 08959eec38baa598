"""A program for the router that delays, drops, reorders and throttles IP packets.

The router sends the packets of impaired links to a TUN device. This program reads them, and writes them back when they
are due. So the kernel needs no queueing discipline such as netem, which many containers and cloud kernels lack.

Each line of stdin has the impairments of all links as JSON, and is confirmed by an empty line. The program ends with
its stdin. It imports only the standard library, so that it starts quickly.
"""

import fcntl
import json
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Final, NamedTuple

DEVICE: Final = "impaired"
BUFFER_S: Final = 0.1
"""A link with limited bandwidth drops the packets that would wait longer, as a router does."""
READS_PER_TURN: Final = 100
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN_NO_PI: Final = 0x1001
_ADDRESSES: Final = slice(12, 20)
"""The source and the destination in the header of an IPv4 packet."""


class Impairment(NamedTuple):
    """The conditions of one direction of a link."""

    delay_s_min: float = 0.0
    delay_s_max: float = 0.0
    loss: float = 0.0
    in_order: bool = True
    bytes_per_s: int = 0


def main() -> None:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _IFF_TUN_NO_PI))
    queue = PacketQueue(Random())
    print(flush=True)

    while True:
        ready, _, _ = select.select([device, sys.stdin], [], [], queue.idle_s(time.monotonic()))
        if sys.stdin in ready:
            line = sys.stdin.readline()
            if not line:
                return
            queue.set_links({(source, target): Impairment(*fields) for (source, target), fields in json.loads(line)})
            print(flush=True)

        with suppress(BlockingIOError):
            for _ in range(READS_PER_TURN):
                queue.put(time.monotonic(), os.read(device, 1 << 16))
        for packet in queue.pop_due(time.monotonic()):
            os.write(device, packet)


class PacketQueue:
    """The packets that are on their way."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._links: dict[bytes, Impairment] = {}
        self._free_at: dict[bytes, float] = {}
        self._last_due_at: dict[bytes, float] = {}
        self._packets: list[tuple[float, int, bytes]] = []
        self._numbers = count()

    def set_links(self, links: dict[tuple[str, str], Impairment]) -> None:
        """Replace the impairments, which are given by source and destination address."""
        self._links = {b"".join(map(socket.inet_aton, ends)): impairment for ends, impairment in links.items()}

    def put(self, now: float, packet: bytes) -> None:
        ends = packet[_ADDRESSES]
        link = self._links.get(ends, Impairment())
        if self._rng.random() < link.loss:
            return

        sent_at = now
        if link.bytes_per_s:
            free_at = max(now, self._free_at.get(ends, 0.0))
            if free_at - now > BUFFER_S:
                return
            sent_at = self._free_at[ends] = free_at + len(packet) / link.bytes_per_s

        due_at = sent_at + self._rng.uniform(link.delay_s_min, link.delay_s_max)
        if link.in_order:
            due_at = self._last_due_at[ends] = max(due_at, self._last_due_at.get(ends, 0.0))
        heappush(self._packets, (due_at, next(self._numbers), packet))

    def idle_s(self, now: float) -> float | None:
        """Return the time until the next packet is due; None if there is none."""
        return max(0.0, self._packets[0][0] - now) if self._packets else None

    def pop_due(self, now: float) -> Iterator[bytes]:
        while self._packets and self._packets[0][0] <= now:
            yield heappop(self._packets)[2]


if __name__ == "__main__":
    main()
