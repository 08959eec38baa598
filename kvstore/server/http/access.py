"""Access to the HTTP port: credentials in headers, and the rules that keep foreign web pages out.

A browser lets any page send requests to 127.0.0.1, where a cluster may have no users. `check_origin` refuses the
requests of pages from other origins. A page whose own name was made to point to the node (DNS rebinding) passes that
check, but its requests have that name in the header Host, so `check_host` refuses them.
"""

import socket
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final

from kvstore.node.config import HttpConfig
from kvstore.server.access.authentication import Credentials, parse_authorization
from kvstore.server.http.messages import HttpError, Request, Response

_PREFLIGHT_HEADERS: Final = {
    "Access-Control-Allow-Methods": "GET, HEAD, PUT, POST, DELETE",
    "Access-Control-Allow-Headers": "Authorization, Content-Type, Idempotency-Key, If-Match, If-None-Match, "
    "Last-Event-ID, X-Requested-With",
    "Access-Control-Max-Age": "600",
}
_PROXY_ADVICE: Final = "A proxy must pass the header Host on unchanged (nginx: proxy_set_header Host $http_host)"
_EXPOSED_HEADERS: Final = "ETag, Kvstore-Context, Kvstore-Expires, Retry-After"


def credentials_of(request: Request) -> Credentials:
    """Raises Unauthenticated if the header Authorization is malformed."""
    return parse_authorization(request.headers.get("authorization", ""), request.certificate_name)


def challenge_of(request: Request) -> Mapping[str, str]:
    """Return the headers of a 401. Scripts get no challenge for Basic, for which a browser would open a dialog."""
    basic = "" if "x-requested-with" in request.headers else 'Basic realm="kvstore", charset="UTF-8", '
    return {"WWW-Authenticate": f'{basic}Bearer realm="kvstore"'}


def _as_sent(origin: str) -> str:
    """Return an origin as browsers send it: in lower case, and without the default port."""
    origin = origin.lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")


class BrowserRules:
    """Which web pages may use the port."""

    def __init__(self, config: HttpConfig, own_hosts: Iterable[str]) -> None:
        self._origins = frozenset(map(_as_sent, config.cors_origins))
        names = ("", socket.gethostname(), *own_hosts, *config.hosts)
        self._hosts = frozenset(name.lower().removesuffix(".") for name in names)

    def check_origin(self, request: Request) -> None:
        """Raise HttpError if a page of another origin has sent the request, unless that origin is allowed."""
        if self._is_foreign(request.headers):
            raise HttpError(
                HTTPStatus.FORBIDDEN,
                "pages of other origins cannot use this node: add the origin to the setting http.cors_origins. "
                + _PROXY_ADVICE,
            )

    def _is_foreign(self, headers: Mapping[str, str]) -> bool:
        origin = headers.get("origin")
        site = headers.get("sec-fetch-site")
        if origin is None:  # images and scripts are fetched without one
            is_link = headers.get("sec-fetch-dest") == "document"
            return site in ("cross-site", "same-site") and not is_link
        if origin == "null":
            return True
        # Pages cannot set Sec-Fetch-Site, and proxies keep it. Browsers send it only over HTTPS and to loopback.
        is_own = site == "same-origin" or origin.partition("://")[2] == headers.get("host")
        return not is_own and origin not in self._origins

    def check_host(self, request: Request) -> None:
        """Raise HttpError if the request is for a host name that may belong to a foreign page."""
        host = request.headers.get("host", "").lower()
        name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0].removesuffix(".")
        if name in self._hosts or name.rpartition(".")[2] == "localhost":
            return
        try:
            ip_address(name)
        except ValueError:
            detail = f"{name!r} is not a known name of this node: use its address, or add it to the setting http.hosts"
            raise HttpError(HTTPStatus.FORBIDDEN, f"{detail}. {_PROXY_ADVICE}") from None

    def preflight(self, request: Request) -> Response | None:
        """Return the answer if this is the question of a browser whether an allowed page may send a request."""
        is_preflight = request.method == "OPTIONS" and "access-control-request-method" in request.headers
        if is_preflight and request.headers.get("origin") in self._origins:
            return Response(b"", HTTPStatus.NO_CONTENT, headers=_PREFLIGHT_HEADERS)
        return None

    def cors_headers(self, request: Request) -> Mapping[str, str]:
        """Return the headers that let an allowed page read the response."""
        origin = request.headers.get("origin")
        if origin is None or origin not in self._origins:
            return {}
        return {
            "Access-Control-Allow-Origin": origin,
            "Access-Control-Allow-Credentials": "true",
            "Access-Control-Expose-Headers": _EXPOSED_HEADERS,
            "Vary": "Origin",
        }
