"""Where a client finds its credentials, and that it never shows them."""

from base64 import b64decode

import pytest

from kvstore import AsyncClient
from kvstore.access.tokens import RANDOM_BYTES, format_token
from kvstore.client.arguments.config import configured_target, parse_url
from kvstore.core.errors import ConfigError, InvalidRequest
from kvstore.transport.credentials import Authorization, ClientCredentials

TOKEN = format_token(bytes(RANDOM_BYTES))


def sent(authorization):
    ((_, header),) = authorization.metadata() or [("", "None ")]
    scheme, value = header.split(" ")
    return b64decode(value).decode() if scheme == "Basic" else value


@pytest.mark.parametrize(
    ("url", "arguments", "variables", "expected"),
    [
        ("kv://db", {}, {}, ""),
        ("kv://ada:a%2F:@é@db,db2:1/carts?timeout=1s", {}, {}, "ada:a/:@é"),
        ("kv://ada@example.org:url@db", {}, {"USER": "bob", "PASSWORD": "env"}, "ada@example.org:url"),
        ("kv://ada:url@db", {"password": "argument"}, {}, "ada:argument"),
        ("kv://ada@db", {}, {"PASSWORD": "env"}, "ada:env"),
        ("kv://db", {}, {"USER": "bob", "PASSWORD": "env"}, "bob:env"),
        ("kv://db", {"token": TOKEN}, {"USER": "bob", "PASSWORD": "env"}, TOKEN),
        (f"kv://:{TOKEN}@db", {}, {"USER": "bob"}, TOKEN),
        ("kv://db", {}, {"TOKEN": TOKEN}, TOKEN),
    ],
)
def test_precedence(monkeypatch, url, arguments, variables, expected):
    for name, value in variables.items():
        monkeypatch.setenv(f"KVSTORE_{name}", value)
    assert sent(AsyncClient(url, **arguments)._authorization) == expected


def test_a_user_does_not_get_the_password_of_another():
    with pytest.raises(ConfigError, match="user 'bob' needs a password"):
        AsyncClient("kv://ada:secret@db", user="bob")


@pytest.mark.parametrize(
    "given", [{"password": "secret"}, {"token": "secret\n"}, {"user": "a", "password": "secret" * 999}]
)
def test_unusable_credentials_are_refused_without_showing_them(given):
    with pytest.raises(ConfigError) as caught:
        AsyncClient("kv://db", **given)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "url",
    [
        *(f"kv://ada:12{mark}secret@db" for mark in "/?#"),
        *("kv://ada:a@b/secret@db", "ada:secret@db", "kv:/ada:secret@db", "redis://ada:secret@db"),
        *("kv://ada:secret@", "kv://ada:secret@db:port", "kv://ada:secret@db/?colour=red"),
        *("kv://db/?password=secret",),
    ],
)
def test_the_error_about_a_url_has_no_password(url):
    with pytest.raises(InvalidRequest) as caught:
        parse_url(url)
    assert "secret" not in str(caught.value)


def test_no_repr_has_a_secret():
    target = parse_url("kv://ada:secret@db")
    assert "secret" not in f"{target} {target!r} {AsyncClient(target)!r} {ClientCredentials(token='secret')!r}"


def test_a_profile_names_a_password_file_that_is_read_for_each_connection(tmp_path):
    file, config = tmp_path / "password", tmp_path / "kvstore" / "config.toml"
    config.parent.mkdir()
    config.write_text(f'profile = "a"\n[profiles.a]\nurl = "kv://db"\nuser = "ada"\npassword_file = "{file}"\n')
    credentials = configured_target(None, {"XDG_CONFIG_HOME": str(tmp_path)}).credentials
    with pytest.raises(ConfigError, match="cannot be read"):
        Authorization(credentials)
    file.write_text(" first \n")
    authorization = Authorization(credentials)
    file.write_text("")
    assert sent(authorization) == "ada: first "
    file.write_text("second")
    assert sent(authorization) == "ada:second"


def test_a_line_break_after_a_token_is_ignored():
    token = f"kvt_{'0' * 12}_{'0' * 64}"
    credentials = ClientCredentials.from_environment({"KVSTORE_TOKEN": f"{token}\r\n"})
    assert credentials.metadata() == (("authorization", f"Bearer {token}"),)
