"""kv:// URLs."""

import pytest

from kvstore.client.arguments.config import parse_url
from kvstore.client.arguments.options import Acks, Consistency, Options, Quorum
from kvstore.core.errors import ConsistencyNotSupported, InvalidRequest
from kvstore.tls.certificates import TlsFiles


def test_endpoints_ports_keyspace_and_options() -> None:
    target = parse_url("kv://a,b:7402,[::1]:7403,[::2]/carts?consistency=leader&acks=all&timeout=500ms")
    assert target.endpoints == ("a:7401", "b:7402", "[::1]:7403", "[::2]:7401")
    assert target.keyspace == "carts"
    assert target.options == Options(Consistency.LEADER, Acks.ALL, 0.5)
    counted = parse_url("kv://a/?read=quorum&write=3&sloppy=no").options
    assert counted == Options(read=Quorum.QUORUM, write=3, sloppy=False)


def test_missing_parts_are_taken_from_the_options() -> None:
    options = Options(timeout_s=9)
    assert parse_url("kv://a/?acks=all", options).options == Options(acks=Acks.ALL, timeout_s=9)
    assert parse_url("kv://a").keyspace == "default"
    assert parse_url("a:7409").endpoints == ("a:7409",)
    assert parse_url("kv://a,a,b").endpoints == ("a:7401", "b:7401")


@pytest.mark.parametrize(
    ("url", "endpoints"),
    [
        ("kv://10.0.0.1,[::1]", ("10.0.0.1:7401", "[::1]:7401")),
        ("kv://[::1],10.0.0.1:7402/", ("[::1]:7401", "10.0.0.1:7402")),
        ("kv://[2001:db8::1]:1,[2001:db8::2]:65535/carts", ("[2001:db8::1]:1", "[2001:db8::2]:65535")),
        ("[::1]:7409", ("[::1]:7409",)),
        ("kv://[fe80::1%eth0]", ("[fe80::1%eth0]:7401",)),
        ("KV://a , b:07402,\n", ("a:7401", "b:7402")),
        ("kv:7403", ("kv:7403",)),
        ("kv/carts", ("kv:7401",)),
        ("kv://a#comment", ("a:7401",)),
    ],
)
def test_several_hosts_of_every_form(url: str, endpoints: tuple[str, ...]) -> None:
    """The client parses hosts itself, because urllib refuses some of these in newer patch releases of Python."""
    assert parse_url(url).endpoints == endpoints


def test_a_target_is_written_as_its_url() -> None:
    assert str(parse_url("kv://a,b:1/carts?timeout=1s")) == "kv://a:7401,b:1/carts"


@pytest.mark.parametrize(
    ("url", "word"),
    [
        ("http://a", "scheme"),
        ("kv://", "no host"),
        ("kv://a:0", "port"),
        ("kv://a:99999", "port"),
        ("kv://a:x", "port"),
        ("kv://::1", "brackets"),
        ("kv://fe80::1,a", "brackets"),
        ("kv://[::1", "brackets"),
        ("kv://::1]", "brackets"),
        ("kv://[::1]7401", "brackets"),
        ("kv://[]:7401", "brackets"),
        ("kv://[db]:7401", "brackets"),
        ("kv://a[::1]", "brackets"),
        ("kv://[::1]:", "port"),
        ("kv://[::1]:-1", "port"),
        ("kv://a:7401:7402", "HOST:PORT"),
        ("kv://a;b", "HOST:PORT"),
        ("kv://a b", "HOST:PORT"),
        ("kv:/a", "scheme"),
        ("kv//a", "scheme"),
        ("kv:///carts", "no host"),
        ("kv://a/?color=red", "color"),
        ("kv://a/?timeout=soon", "duration"),
        ("kv://a/?read=0", "a number"),
        ("kv://a/?sloppy=maybe", "yes or no"),
        (7, "text"),
    ],
)
def test_invalid_urls(url: object, word: str) -> None:
    with pytest.raises(InvalidRequest, match=word):
        parse_url(url)  # type: ignore[arg-type]


def test_levels_of_other_stores_are_refused() -> None:
    with pytest.raises(ConsistencyNotSupported):
        parse_url("kv://a/?consistency=quorum")


def test_tls() -> None:
    target = parse_url("kvs://a/carts?ca=/my%20ca.pem&cert=/c.pem&key=/k.pem")
    assert (str(target), target.tls) == ("kvs://a:7401/carts", TlsFiles("/my ca.pem", "/c.pem", "/k.pem"))
    assert target.tls_files(cert="/both.pem") == TlsFiles("/my ca.pem", "/both.pem")
    assert parse_url("kv://a").tls is None
    with pytest.raises(InvalidRequest, match="write kvs://"):
        parse_url("kv://a?ca=ca.pem")
