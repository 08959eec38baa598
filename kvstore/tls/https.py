"""Connections to the HTTP port of a node, with or without TLS."""

from http.client import HTTPConnection, HTTPSConnection

from kvstore.tls.certificates import TlsFiles


def http_connection(address: str, files: TlsFiles | None, timeout_s: float) -> HTTPConnection:
    """Return a connection to `host:port`, which the first request opens. Raises ConfigError."""
    if files is None:
        return HTTPConnection(address, timeout=timeout_s)
    return HTTPSConnection(address, timeout=timeout_s, context=files.load().client_context())
