"""Load generator for etcd: `python -m bench.stores.etcd_load PLAN`, where PLAN is a `LoadPlan` in JSON.

One thread, non-blocking sockets, epoll. All replies of one read are handled together, and the next requests are sent
with one write, so the cost per operation falls as the load rises.

A reply counts only if it fits its request: gRPC status 0, and a message long enough to hold the value (get) or a
response for each put (batch). Before the window opens, a value is written and read back; after it has closed, etcd's
revision counter must have advanced at least once for every acknowledged put.
"""

import gc
import select
import socket
import sys
import time
from collections.abc import Callable, Iterator

from bench.harness.processes import ProcessGone
from bench.harness.workload import (
    VALUE_BYTES,
    FailureCounter,
    LoadFailed,
    LoadPlan,
    LoadResult,
    MeasuredWindow,
    Operation,
    OperationSource,
)
from bench.stores import etcd_messages
from bench.stores.etcd_messages import MessageError
from bench.stores.hpack import HeaderBlockError
from bench.stores.http2 import ProtocolError, UnaryConnection, request_block

Successor = Callable[[bytes], "Request | None"]
"""Returns the next request of the same call, given a response; None if the call is done."""
Request = tuple[bytes, bytes, int, Successor | None]
"""A method's header block, a message, the minimum length of a valid response in bytes, and the successor."""

PRELOAD_OUTSTANDING = 16
READ_BYTES = 1 << 18
POLL_S = 0.05
SILENCE_S_MAX = 20.0
RECONNECTS_MAX = 16


class Channel:
    """One connection, and its calls in progress."""

    def __init__(self, host: str, port: int) -> None:
        self._address = (host, port)
        self.share = 0
        """The number of calls that should be in progress here."""
        self.in_progress: dict[int, tuple[int, int, Successor | None]] = {}
        """By stream: start of the call, minimum length of the response, successor."""
        self.connect()

    def connect(self) -> None:
        self.socket = socket.create_connection(self._address, timeout=5)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.http2 = UnaryConnection()
        self._unsent = b""
        self.waits_until_writable = False

    def flush(self) -> bool:
        """Send the pending data. Return False if the socket accepted only a part of it."""
        self._unsent += self.http2.data_to_send()
        if self._unsent:
            try:
                sent = self.socket.send(self._unsent)
            except BlockingIOError:
                sent = 0
            self._unsent = self._unsent[sent:]
        return not self._unsent


class EtcdLoad:
    """A closed loop over one or more connections to one etcd member."""

    def __init__(self, endpoint: str, connections: int) -> None:
        host, _, port = endpoint.rpartition(":")
        self._channels = [Channel(host, int(port)) for _ in range(connections)]
        self._epoll = select.epoll()
        self._by_fd: dict[int, Channel] = {}
        for channel in self._channels:
            self._watch(channel)
        self._put, self._range, self._txn = (
            request_block(path, endpoint)
            for path in (etcd_messages.PUT_PATH, etcd_messages.RANGE_PATH, etcd_messages.TXN_PATH)
        )
        self._reconnects = 0
        self.acknowledged = 0
        """Number of calls with a valid response since the start."""
        self.last_reply = b""

    def single(self, operation: Operation) -> Request:
        key, value = operation
        if value is None:
            return self._range, etcd_messages.range_request(key), len(key) + VALUE_BYTES, None
        return self._put, etcd_messages.put_request(key, value), 1, None

    def batch(self, puts: dict[bytes, bytes]) -> Request:
        return self._txn, etcd_messages.txn_of_puts(puts), 2 * len(puts), None

    def rewrite(self, operation: Operation, tally: FailureCounter) -> Request:
        """Create the requests that read a key and write a value if the key is unchanged; after a conflict they are
        repeated.
        """
        key, value = operation
        assert value is not None, "an rmw operation has a value"

        def found(answer: bytes) -> Request:
            revision = etcd_messages.mod_revision_in_range_response(answer)
            return self._txn, etcd_messages.txn_if_unchanged(key, revision, value), 1, written

        def written(answer: bytes) -> Request | None:
            if etcd_messages.has_succeeded(answer):
                return None
            tally.conflicted()
            return self.rewrite(operation, tally)

        return self._range, etcd_messages.range_request(key), len(key) + VALUE_BYTES, found

    def call_once(self, request: Request) -> bytes:
        """Make a single call and return its response. Raises LoadFailed."""
        tally = FailureCounter()
        self.drive(iter([request]), 1, tally)
        if tally.errors:
            raise LoadFailed(f"etcd refused a single request: {tally.first_error}")
        return self.last_reply

    def drive(self, requests: Iterator[Request], outstanding: int, tally: FailureCounter) -> None:
        """Keep `outstanding` calls in progress until `requests` ends and every call is answered."""
        for number, channel in enumerate(self._channels):
            channel.share = outstanding // len(self._channels) + (number < outstanding % len(self._channels))
            self._fill(channel, requests)
        silent_since = time.perf_counter()
        while any(channel.in_progress for channel in self._channels):
            ready = self._epoll.poll(POLL_S)
            tally.advance(time.perf_counter_ns())
            for fd, _ in ready:
                self._serve(self._by_fd[fd], requests, tally)
            if ready:
                silent_since = time.perf_counter()
            elif time.perf_counter() - silent_since > SILENCE_S_MAX:
                raise LoadFailed(f"etcd has not answered for {SILENCE_S_MAX:.0f} s")

    def close(self) -> None:
        self._epoll.close()
        for channel in self._channels:
            channel.socket.close()

    def _serve(self, channel: Channel, requests: Iterator[Request], tally: FailureCounter) -> None:
        """Read once, handle the replies, send the next requests."""
        try:
            data = channel.socket.recv(READ_BYTES)
        except BlockingIOError:  # woken because the socket is writable
            self._flush(channel)
            return
        except ConnectionError:
            data = b""
        if data:
            self._handle_replies(channel, data, tally)
        if not data or (channel.http2.closing and not channel.in_progress):
            self._reconnect(channel, tally)
        self._fill(channel, requests)

    def _handle_replies(self, channel: Channel, data: bytes, tally: FailureCounter) -> None:
        replies = channel.http2.receive(data)
        now = time.perf_counter_ns()
        for stream, message, status in replies:
            sent_at, size_min, successor = channel.in_progress.pop(stream)
            if message is not None and len(message) >= size_min:
                request = None if successor is None else successor(message)
                if request is None:
                    self.acknowledged += 1
                    self.last_reply = message
                    tally.ended(now - sent_at)
                elif channel.http2.closing:
                    tally.failed(channel.http2.last_error)
                else:
                    self._call(channel, request, sent_at)
            elif status:
                tally.failed(channel.http2.last_error)
            else:
                tally.failed(f"a response of {len(message or b'')} bytes, expected at least {size_min}")

    def _fill(self, channel: Channel, requests: Iterator[Request]) -> None:
        if not channel.http2.closing:
            while len(channel.in_progress) < channel.share:
                request = next(requests, None)
                if request is None:
                    break
                self._call(channel, request, time.perf_counter_ns())
        self._flush(channel)

    @staticmethod
    def _call(channel: Channel, request: Request, sent_at: int) -> None:
        block, message, size_min, successor = request
        channel.in_progress[channel.http2.call(block, message)] = (sent_at, size_min, successor)

    def _flush(self, channel: Channel) -> None:
        try:
            done = channel.flush()
        except ConnectionError:
            return  # the next read returns the end of the stream
        if done == channel.waits_until_writable:
            channel.waits_until_writable = not done
            self._epoll.modify(channel.socket, select.EPOLLIN if done else select.EPOLLIN | select.EPOLLOUT)

    def _watch(self, channel: Channel) -> None:
        self._epoll.register(channel.socket, select.EPOLLIN)
        self._by_fd[channel.socket.fileno()] = channel

    def _reconnect(self, channel: Channel, tally: FailureCounter) -> None:
        """Replace a connection that the server closed; its calls have failed."""
        for _ in channel.in_progress:
            tally.failed(channel.http2.last_error or "etcd closed the connection")
        channel.in_progress.clear()
        self._reconnects += 1
        if self._reconnects > RECONNECTS_MAX:
            raise LoadFailed(f"etcd closed the connection {self._reconnects} times")
        self._epoll.unregister(channel.socket)
        del self._by_fd[channel.socket.fileno()]
        channel.socket.close()
        channel.connect()
        self._watch(channel)


def preload(load: EtcdLoad, workload: OperationSource) -> None:
    """Write every key once. Raises LoadFailed unless all of them were acknowledged."""
    tally = FailureCounter()
    load.drive((load.batch(puts) for puts in workload.every_key()), PRELOAD_OUTSTANDING, tally)
    if tally.errors:
        raise LoadFailed(f"loading the keys failed: {tally.first_error}")


def check_read_after_write(load: EtcdLoad, workload: OperationSource) -> None:
    """Write a value and read it back, to check that the server understands the messages."""
    for _ in range(3):
        key, value = workload.key(), workload.value()
        load.call_once(load.single((key, value)))
        found = etcd_messages.value_in_range_response(load.call_once(load.single((key, None))))
        if found != value:
            raise LoadFailed(
                f"wrote {value.hex()} to {key.decode()}, read back {'nothing' if found is None else found.hex()}"
            )


def measure(load: EtcdLoad, workload: OperationSource, plan: LoadPlan) -> LoadResult:
    """Warm up, measure, drain; then compare the number of acknowledged writes with etcd's revision."""
    window = MeasuredWindow(plan)
    if plan.op == "batch":
        requests = (load.batch(puts) for puts in workload.batches())
    elif plan.op == "rmw":
        requests = (load.rewrite(operation, window) for operation in workload.operations())
    else:
        requests = (load.single(operation) for operation in workload.operations())
    revision_before, acknowledged_before = _revision(load), load.acknowledged
    window.begin(time.perf_counter_ns())
    load.drive(_until_over(requests, window), plan.outstanding, window)
    if plan.op in ("put", "batch", "rmw"):
        acknowledged = load.acknowledged - acknowledged_before
        _check_revisions(_revision(load) - revision_before, acknowledged)
    return window.result()


def _until_over(requests: Iterator[Request], window: MeasuredWindow) -> Iterator[Request]:
    for request in requests:
        if window.over:
            return
        yield request


def _revision(load: EtcdLoad) -> int:
    return etcd_messages.revision(
        load.call_once((load._range, etcd_messages.range_request(b"bench:revision"), 1, None))
    )


def _check_revisions(revisions: int, acknowledged: int) -> None:
    """Check that each put, and each transaction with a put, has created a revision. Raises LoadFailed."""
    if revisions < acknowledged:
        raise LoadFailed(f"etcd acknowledged {acknowledged} writes, its revision advanced by {revisions}")


def main() -> int:
    plan = LoadPlan.from_json(sys.argv[1])
    gc.disable()  # the generator creates no reference cycles, and a pause would count as etcd's latency
    try:
        run(plan)
    except (LoadFailed, ProtocolError, HeaderBlockError, MessageError, ProcessGone, OSError) as error:
        print(f"load on etcd failed: {error}", file=sys.stderr)
        return 1
    return 0


def run(plan: LoadPlan) -> None:
    workload = OperationSource(plan.op, plan.key_count, plan.seed, plan.skew)
    load = EtcdLoad(plan.endpoints[0], plan.connections)
    try:
        if plan.preload:
            preload(load, workload)
        if plan.seconds > 0:
            check_read_after_write(load, workload)
            print(measure(load, workload, plan).to_json())
    finally:
        load.close()


if __name__ == "__main__":
    raise SystemExit(main())
