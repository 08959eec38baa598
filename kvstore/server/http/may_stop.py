"""The route `/may-stop`: 200 if the cluster keeps all its quorums without this node, else 503.

It needs no login, because orchestrators have none. A check asks all nodes, so concurrent requests share one, and each
begins with a pause. A request never gets the result of a check that began before it.
"""

import asyncio
import re
import time
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qs

from kvstore.core.errors import KvError
from kvstore.server.access.views import problems_for
from kvstore.server.admin.api import STATUS_MS_MAX, AdminApi
from kvstore.server.http.messages import HttpError, Request, Response
from kvstore.server.runtime import NodeRuntime
from kvstore.v1 import admin_pb2

PAUSE_S: Final = 0.25
WAIT_S_MAX: Final = 600


class MayStopRoute:
    """With `?wait=SECONDS` the answer is delayed until the node may stop, at most that long."""

    def __init__(self, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._checking = asyncio.Lock()
        self._checks = 0
        self._obstacles: list[str] = []

    async def __call__(self, request: Request) -> Response:
        give_up_at = time.monotonic() + _wait_seconds(request)
        while obstacles := await self._next_check():
            if time.monotonic() >= give_up_at:
                shown = "; ".join(problems_for(self._runtime.gate.anonymous, obstacles))
                return Response(f"may not stop: {shown}\n".encode(), HTTPStatus.SERVICE_UNAVAILABLE)
        return Response(b"ok\n")

    async def _next_check(self) -> list[str]:
        checks_before = self._checks
        async with self._checking:
            if self._checks == checks_before:
                await asyncio.sleep(PAUSE_S)
                self._checks += 1
                self._obstacles = ["the check was interrupted"]
                self._obstacles = await self._check()
            return self._obstacles

    async def _check(self) -> list[str]:
        request = admin_pb2.StatusRequest(may_stop=self._runtime.config.node.id)
        try:
            reply = await AdminApi(self._runtime).status(request, STATUS_MS_MAX)
        except KvError as error:
            return [str(error)]
        return list(reply.stop_check.obstacles)


def _wait_seconds(request: Request) -> int:
    text = parse_qs(request.query).get("wait", ["0"])[0]
    if not re.fullmatch("[0-9]{1,3}", text) or int(text) > WAIT_S_MAX:
        raise HttpError(HTTPStatus.BAD_REQUEST, f"wait: expected a number of seconds from 0 to {WAIT_S_MAX}")
    return int(text)
