"""Connects a socket to a peer that may have several addresses."""

import socket

from aiohappyeyeballs import start_connection

from kvstore.system.host_names import NEXT_ADDRESS_S


async def connect_to_any(addresses: list[str], port: int, within_s: float) -> socket.socket:
    """Connect to the first address of a name that accepts. Raises OSError.

    Addresses are tried in parallel with a short delay, so that one that drops packets hardly delays the next.
    `create_connection` tries one after the other, and uvloop's version has no `happy_eyeballs_delay`.
    """
    delay_s = min(NEXT_ADDRESS_S, within_s / (len(addresses) + 1))  # so that the last address is tried, too
    found = [socket.getaddrinfo(ip, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0] for ip in addresses]
    return await start_connection(found, happy_eyeballs_delay=delay_s)
