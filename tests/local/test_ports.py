"""Free ports are free, distinct, and outside the ephemeral range."""

import socket

import pytest

from kvstore.local import cluster, cluster_files, ports, topology


def test_ports_are_different_and_can_be_listened_on() -> None:
    found = ports.free_ports(20)
    assert len(set(found)) == 20
    assert all(ports.LOWEST <= port < 60_000 and ports.is_free(port) for port in found)


def test_a_port_is_not_given_out_twice_while_nothing_listens_on_it(monkeypatch):
    monkeypatch.setenv("KVSTORE_PORT_RANGE", "10000-10999")
    monkeypatch.setattr(ports, "is_free", lambda port: True)
    assert len({port for _ in range(100) for port in ports.free_ports(10)}) == 1000


def test_a_port_in_use_is_not_free() -> None:
    with socket.create_server((ports.HOST, 0)) as server:
        assert not ports.is_free(server.getsockname()[1])


def test_node_i_gets_the_redis_port_base_plus_i_if_all_are_free(monkeypatch):
    nodes = [cluster_files.NodeRecord(f"n{i}", "z", f"h:740{i}", f"h:750{i}", f"h:760{i}") for i in (1, 2)]
    for in_use in (0, 7302):
        monkeypatch.setattr(cluster, "is_free", lambda port, in_use=in_use: port != in_use)
        cluster._assign_redis_addresses(nodes, topology.BasePorts().redis)
        assert [node.redis == f"h:730{i}" for i, node in enumerate(nodes, 1)] == [not in_use] * 2


def test_ports_in_use_are_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    (free,) = ports.free_ports(1)
    with socket.create_server((ports.HOST, 0)) as server:
        used = server.getsockname()[1]
        monkeypatch.setattr(ports, "_allowed", lambda: range(free, used + 1, used - free))
        assert ports.free_ports(1) == ports.free_ports(1) == [free]  # the second call begins at the used port
        with pytest.raises(OSError, match="no 2 free ports"):
            ports.free_ports(2)


def test_the_environment_sets_the_range(monkeypatch):
    (port,) = ports.free_ports(1)
    monkeypatch.setenv("KVSTORE_PORT_RANGE", f"{port}-{port}")
    assert ports.free_ports(1) == [port]
    monkeypatch.setenv("KVSTORE_PORT_RANGE", "20-10")
    with pytest.raises(ValueError, match="KVSTORE_PORT_RANGE"):
        ports.free_ports(1)
