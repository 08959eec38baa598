"""The addresses that follow from a list of peers."""

from dataclasses import asdict

import pytest

from kvstore.core.errors import ConfigError
from kvstore.node.config import config_from


def configured(peers, **node):
    return config_from({"node": {"id": "a", "data": "d", **node}, "cluster": {"peers": peers.split()}}, "test")


@pytest.mark.parametrize(
    ("peers", "address", "announced", "listening"),
    [
        ("a b", "", "a:7601", "0.0.0.0:7601"),
        ("b.kv:8000 c.kv:8000", "", "a.kv:8200", "0.0.0.0:8200"),
        ("a=[::1]:9000 b", "", "[::1]:9200", "[::1]:9200"),
        ("b=10.0.0.2", "10.0.0.1", "10.0.0.1:7601", "10.0.0.1:7601"),
    ],
)
def test_own_addresses(peers, address, announced, listening):
    config = configured(peers, address=address, zone="west")
    assert config.own_line.peer == announced
    assert config.listen.peer == listening
    assert config_from(asdict(config), "as show-config prints it") == config


@pytest.mark.parametrize(
    ("peers", "message"),
    [
        ("10.0.0.1", "as in db1=10.0.0.1"),
        ("a.east a.west", "two entries have the name a"),
        ("kv://a", "expected a host"),
        ("a:65500", "expected a port"),
        ("b=10.0.0.2", "set node.address"),
        ("b.east c.west", "set node.address"),
        ("a=host b=host", "an address of its own"),
    ],
)
def test_refusals(peers, message):
    with pytest.raises(ConfigError, match=message):
        configured(peers)
