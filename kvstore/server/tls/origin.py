"""The other end of a connection: its address, and what its certificate proves."""

import asyncio
from typing import NamedTuple

from kvstore.tls.certificates import is_node_certificate, subject_values


class Origin(NamedTuple):
    """Where a connection comes from."""

    address: str
    """`host:port`, an IPv6 host in brackets."""
    certificate_name: str = ""
    """The common name in the verified certificate of a client. Empty without one, and for a node."""
    is_node: bool = False
    """Whether the verified certificate is that of a node."""
    is_encrypted: bool = False


def origin_of(transport: asyncio.BaseTransport) -> Origin:
    """Return the origin of an open connection, with or without TLS."""
    address = format_address(*(transport.get_extra_info("peername") or ("unknown", 0))[:2])
    if transport.get_extra_info("ssl_object") is None:
        return Origin(address)
    certificate = transport.get_extra_info("peercert")
    is_node = is_node_certificate(certificate)
    names = subject_values(certificate, "commonName")
    return Origin(address, names[0] if len(names) == 1 and not is_node else "", is_node, is_encrypted=True)


def format_address(host: str, port: int) -> str:
    """Return `host:port`. An IPv4 client of an IPv6 socket gets its IPv4 address."""
    host = host.removeprefix("::ffff:") if "." in host else host
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
