"""Echo servers for `bench floor`: `python -m bench.scenarios.baseline_echo tcp|grpc`, in a separate process.

Prints its port on loopback, then serves until its standard input ends, so it never outlives the process that started
it.

The frames over TCP are a length and the bytes, as simple as possible: a lower bound for kvstore's own framing.
"""

import asyncio
import sys
from collections.abc import AsyncIterator

import uvloop
lazy import grpc

_LENGTH_BYTES = 4


class FramedProtocol(asyncio.Protocol):
    """4 bytes of length, then the payload. Subclasses handle the payload in `frame_received`."""

    _transport: asyncio.Transport

    def __init__(self) -> None:
        self._rest = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transport is not a subclass of asyncio.Transport, yet has its methods.
        self._transport = transport  # type: ignore[assignment]

    def data_received(self, data: bytes) -> None:
        data, at = self._rest + data, 0
        while len(data) - at >= _LENGTH_BYTES:
            end = at + _LENGTH_BYTES + int.from_bytes(data[at : at + _LENGTH_BYTES], "big")
            if end > len(data):
                break
            self.frame_received(data[at + _LENGTH_BYTES : end])
            at = end
        self._rest = data[at:]

    def send_frame(self, payload: bytes) -> None:
        self._transport.write(len(payload).to_bytes(_LENGTH_BYTES, "big") + payload)

    def frame_received(self, payload: bytes) -> None:
        raise NotImplementedError


UNARY = "/bench.Echo/Unary"
STREAM = "/bench.Echo/Stream"


class EchoFrames(FramedProtocol):
    """Sends every frame back unchanged."""

    def frame_received(self, payload: bytes) -> None:
        self.send_frame(payload)


async def serve_tcp() -> None:
    server = await asyncio.get_running_loop().create_server(EchoFrames, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await until_input_ends()
    server.close()


async def serve_grpc() -> None:
    async def unary(request: bytes, _context: object) -> bytes:
        return request

    async def stream(requests: AsyncIterator[bytes], _context: object) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "Unary": grpc.unary_unary_rpc_method_handler(unary),
        "Stream": grpc.stream_stream_rpc_method_handler(stream),
    }
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("bench.Echo", methods),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print(port, flush=True)
    await until_input_ends()
    await server.stop(grace=None)


async def until_input_ends() -> None:
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)


if __name__ == "__main__":
    uvloop.run({"tcp": serve_tcp, "grpc": serve_grpc}[sys.argv[1]]())
