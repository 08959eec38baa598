"""The network of one run, made of namespaces, cut and healed by packet rules; and the cluster that runs in it.

The namespaces have no names. One exists as long as a process is in it, and its first process ends with this one.
So nothing has to be removed, however a run ends. Needs root, `unshare` and `nsenter` of util-linux, `ip` of
iproute2, and /dev/net/tun.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from copy import deepcopy
from random import Random
from subprocess import PIPE
from types import TracebackType
from typing import Final, Self

from chaos.netns import packet_queue
from chaos.netns.layout import ADDRESS_RANGE, SUBNETS, NetworkLayout
from chaos.netns.traffic_control import QUEUE_COMMANDS, impairments, remaining_faults, rule_commands
from chaos.runner.live_cluster import LiveTestbed
from kvstore.core.errors import ConfigError
from kvstore.core.ids import NodeId
from kvstore.faults import ClientWeather, Fault, Heal, Mend, Partition, Weather
from kvstore.local.cluster import NodeLocation, ProcessCluster
from kvstore.local.injected_faults import InjectedFaults
from kvstore.local.topology import Topology

# The process prints a line when the namespace exists, and then waits for the end of its stdin, a pipe held only by us.
_HOLD_COMMAND = ("unshare", "--net", "sh", "-c", "echo there && exec cat")


class Namespace:
    """An empty network namespace. Raises ConfigError if this machine does not allow one."""

    def __init__(self) -> None:
        try:  # in a session of its own, so that Ctrl-C does not end it
            self._holder = subprocess.Popen(_HOLD_COMMAND, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True)
        except FileNotFoundError as error:
            raise ConfigError(f"there is no program {error.filename} here") from error
        assert self._holder.stdout is not None and self._holder.stderr is not None, "both are pipes"
        if not self._holder.stdout.readline():
            why = self._holder.stderr.read().decode(errors="replace").strip()
            self.close()
            raise ConfigError(why)
        self.pid = self._holder.pid
        self.enter_command: Sequence[str] = ("nsenter", f"--net=/proc/{self.pid}/ns/net")
        """Prefix of a command that is to run in the namespace."""

    def close(self) -> None:
        """End the holding process. The namespace ends with the last process in it."""
        self._holder.communicate()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def run(command: Sequence[str], lines: Sequence[str] = ()) -> str:
    """Run a command with these lines as input, and return its output. Raise ConfigError with its error message."""
    try:
        done = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True, check=True)
    except FileNotFoundError as error:
        raise ConfigError(f"there is no program {error.filename} here") from error
    except subprocess.CalledProcessError as error:
        raise ConfigError(f"{' '.join(command)}: {error.stderr.strip()}") from error
    return done.stdout


class QueueProcess:
    """`packet_queue.py` in the router. Raises ConfigError if it cannot run."""

    def __init__(self, router: Namespace) -> None:
        command = [*router.enter_command, sys.executable, "-I", packet_queue.__file__]
        self._process = subprocess.Popen(
            command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True, start_new_session=True
        )
        self._await_confirmation()

    def set_links(self, links: Mapping[tuple[str, str], packet_queue.Impairment]) -> None:
        print(json.dumps(list(links.items())), file=self._process.stdin, flush=True)
        self._await_confirmation()

    def _await_confirmation(self) -> None:
        assert self._process.stdout is not None, "it is a pipe"
        if not self._process.stdout.readline():
            _, errors = self._process.communicate()
            last_line = errors.strip().rpartition("\n")[2]
            raise ConfigError(f"the queue for packets has ended: {last_line}")

    def close(self) -> None:
        if self._process.returncode is None:
            self._process.communicate()


# Delayed packets return on another interface than their sender's, which the reverse path filter would refuse.
_FORWARD: Final = ("sh", "-c", "cd /proc/sys/net/ipv4 && echo 1 > ip_forward && echo 0 | tee conf/*/rp_filter")
_UNAVAILABLE: Final = """this machine does not allow network namespaces: {}
--below-tcp needs root, iproute2, util-linux and /dev/net/tun.
Where user namespaces are allowed, run it under `unshare -rn`.
Without --below-tcp the run works anywhere: the nodes simulate the faults."""


class NamespaceNetwork:
    """Namespaces for the nodes of a cluster. If they cannot be created, raises ConfigError and leaves nothing
    behind.
    """

    def __init__(self, topology: Topology) -> None:
        nodes = [NodeId(place.id) for place in topology.nodes]
        with ExitStack() as made:
            try:
                self._create(nodes, made)
            except ConfigError as error:
                raise ConfigError(_UNAVAILABLE.format(error)) from error
            self._namespaces = made.pop_all()
        self._conditions = InjectedFaults.none(nodes)

    def _create(self, nodes: Sequence[NodeId], made: ExitStack) -> None:
        self._router = made.enter_context(Namespace())
        spaces = {node: made.enter_context(Namespace()) for node in nodes}
        self._layout = layout = NetworkLayout(_unused_subnet(), tuple(nodes))
        self.interface = f"kv-{self._router.pid}"
        """The only interface that is visible outside the namespaces."""
        self._ip(layout.client_commands(self.interface, self._router.pid), at=())
        self._ip(layout.router_commands({node: space.pid for node, space in spaces.items()}))
        self._queue = QueueProcess(self._router)
        made.callback(self._queue.close)
        self._ip(QUEUE_COMMANDS)
        run([*self._router.enter_command, *_FORWARD])
        for node, space in spaces.items():
            self._ip(layout.node_commands(node), at=space.enter_command)
        self.node_homes: Mapping[str, NodeLocation] = {
            node: NodeLocation(layout.address(node), space.enter_command) for node, space in spaces.items()
        }
        """Address and command prefix of each node of the cluster."""

    def inject(self, fault: Fault) -> Fault | None:
        """Apply the part of a fault that concerns packets. Return the rest, which the nodes have to apply."""
        match fault:
            case Partition() | Mend():
                self._apply(fault)
                return None
            case Weather(network=network, links=links):
                self._apply(fault)
                return Weather(remaining_faults(network), links)
            case ClientWeather(network=network, nodes=nodes):
                self._apply(fault)
                return ClientWeather(remaining_faults(network), nodes)
            case Heal():
                self._apply(None)
        return fault

    def _apply(self, fault: Partition | Mend | Weather | ClientWeather | None) -> None:
        """Apply a fault; None heals everything."""
        before = self._conditions
        after = deepcopy(self._conditions)
        after.heal_network() if fault is None else after.change(fault)

        address = self._layout.address
        impaired = impairments(self._layout, after).items()
        self._queue.set_links({(address(sender), address(receiver)): each for (sender, receiver), each in impaired})
        self._ip(rule_commands(self._layout, before, after))
        self._conditions = after

    def _ip(self, lines: Sequence[str], at: Sequence[str] | None = None) -> None:
        """Run a batch of commands, in the router unless `at` is given."""
        if lines:
            run([*(self._router.enter_command if at is None else at), "ip", "-batch", "-"], lines)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Remove the namespaces. All processes in them must have ended."""
        self._namespaces.close()


def _unused_subnet() -> str:
    """Return a free address range: other runs may be active at the same time."""
    routes = run(["ip", "-4", "route", "show", "root", ADDRESS_RANGE])
    return Random().choice([net for net in SUBNETS if f"{net}.0/24" not in routes])


class NetnsCluster(LiveTestbed):
    """A running cluster and its network."""

    def __init__(self, cluster: ProcessCluster, network: NamespaceNetwork) -> None:
        super().__init__(cluster)
        self._network = network
        self._injecting = asyncio.Lock()
        self.notes = ("cuts, delay, loss, reordering and limited bandwidth were applied to packets, below TCP",)

    async def inject(self, fault: Fault) -> None:
        async with self._injecting:  # two faults may begin together
            left = await asyncio.to_thread(self._network.inject, fault)
        if left is not None:
            await super().inject(left)
