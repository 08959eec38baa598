"""Looks up the names of peers, so that a slow or absent name server does not separate nodes.

A lookup outlasts the attempt to dial: it takes 5 s if the first of two name servers is down.
"""

import asyncio
import socket
from typing import Any, Final

from aiohappyeyeballs import start_connection

NEXT_ADDRESS_S = 0.25
"""Seconds without an answer after which the next address of the peer's name is tried in parallel (RFC 8305)."""
WAIT_S: Final = 0.25
"""Seconds without an answer of the name server after which its last answer is used."""


class NameResolver:
    """Keeps the last answer for each address, and runs at most one lookup of it."""

    def __init__(self) -> None:
        self._lookups: dict[tuple[str, int], asyncio.Task[None]] = {}
        self._answers: dict[tuple[str, int], list[Any] | OSError] = {}

    async def resolve(self, host: str, port: int) -> list[Any]:
        """Return the result of `getaddrinfo`, or the last one if the name server does not answer. Raises OSError."""
        key = host, port
        if key not in self._lookups or self._lookups[key].done():
            self._lookups[key] = asyncio.create_task(self._look_up(key))
        await asyncio.wait([self._lookups[key]], timeout=WAIT_S if key in self._answers else None)
        if isinstance(answer := self._answers[key], OSError):
            raise answer.with_traceback(None)
        return answer

    async def _look_up(self, key: tuple[str, int]) -> None:
        try:
            self._answers[key] = await asyncio.get_running_loop().getaddrinfo(*key, type=socket.SOCK_STREAM)
        except UnicodeError:
            self._answers[key] = socket.gaierror(socket.EAI_NONAME, "not a valid host name")
        except OSError as error:
            if error.errno != socket.EAI_AGAIN or key not in self._answers:
                self._answers[key] = error

    def close(self) -> None:
        for lookup in self._lookups.values():
            lookup.cancel()


async def connect_to_any(addresses: list[Any], within_s: float) -> socket.socket:
    """Connect to the first address of a name that accepts. Raises OSError.

    Addresses are tried in parallel with a short delay, so that one that drops packets hardly delays the next.
    `create_connection` tries one after the other, and uvloop's version has no `happy_eyeballs_delay`.
    """
    delay_s = min(NEXT_ADDRESS_S, within_s / (len(addresses) + 1))  # so that the last address is tried, too
    return await start_connection(addresses, happy_eyeballs_delay=delay_s)
