"""Connection settings: from a URL, KVSTORE_* variables, a profile, a local cluster, or the default port.

A URL is `kv://host1:7401,host2:7401/carts?consistency=leader&timeout=2s`. With `kvs://` the connections use
TLS, and the parameters `ca`, `cert` and `key` name PEM files. The variables are:

    KVSTORE_URL            kv://…, the name of a cluster running on this machine, or that of a profile
    KVSTORE_URL_CLUSTER    "NAME TIMELINE URL", from `kvstore local env`: the client refuses any other cluster at the
                           addresses in KVSTORE_URL; ignored if KVSTORE_URL is not this URL
    KVSTORE_PROFILE        a profile of the configuration file; default: its `profile`
    KVSTORE_KEYSPACE, KVSTORE_TIMEOUT; leader mode: KVSTORE_CONSISTENCY, KVSTORE_ACKS, KVSTORE_MAX_STALENESS;
    leaderless: KVSTORE_READ, KVSTORE_WRITE, KVSTORE_SLOPPY
    KVSTORE_ZONE           the zone of this client, whose replicas are preferred
    KVSTORE_TRANSPORT      `grpc` keeps the client on the gRPC ports; default: `auto`
    KVSTORE_GRPC           `grpcio` selects that library's channel in place of the one in Python
    KVSTORE_USER, KVSTORE_PASSWORD, KVSTORE_PASSWORD_FILE, KVSTORE_TOKEN     unless the URL has USER:PASSWORD@
    KVSTORE_TLS_CA, KVSTORE_TLS_CERT, KVSTORE_TLS_KEY     the files that a kvs:// URL does not name

The file is $XDG_CONFIG_HOME/kvstore/config.toml, or ~/.config/kvstore/config.toml:

    profile = "work"

    [profiles.work]
    url = "kv://10.0.0.1,10.0.0.2"
    keyspace = "carts"
    timeout = "2s"

A setting comes from the first of these that has it: an argument, a URL that is given as an argument, its variable,
KVSTORE_URL, the profile. A profile with a URL applies only to that cluster. Begin at `target_of`.
"""

import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv6Address
from pathlib import Path
from typing import Literal, get_args
from urllib.parse import parse_qsl, unquote

import msgspec

from kvstore.client.arguments.options import DIGITS_MAX, Consistency, Options, flag_of
from kvstore.client.routes.discovery import RunningCluster, is_alive, registered
from kvstore.core.errors import ConfigError, InvalidRequest
from kvstore.system.text_files import decode
from kvstore.tls.certificates import FilePath, TlsFiles
from kvstore.transport.credentials import NO_CREDENTIALS, ClientCredentials, split_credentials

PORT_DEFAULT = 7401
URL_DEFAULT = f"kv://127.0.0.1:{PORT_DEFAULT}"
KEYSPACE_DEFAULT = "default"
_SETTINGS = ("consistency", "acks", "timeout", "max_staleness", "read", "write", "sloppy", "zone", "transport")
_TLS_SETTINGS = ("ca", "cert", "key")
_EXPECTED_FORM = f"expected kv://HOST:PORT[,HOST:PORT…]/[KEYSPACE][?{'=…&'.join(_SETTINGS)}=…]"
_PATH_ADVICE = "is a path: kvstore.open(folder) opens an embedded database, and a cluster is given as kv://HOST:PORT"
OPTIONS_DEFAULT = Options()
_ENDPOINT = re.compile(r"""(?P<host>\[(?P<ipv6>[^\]]+)\]|[^\s:;|\\"'<>\[\]]+)(?::(?P<port>[^:]*))?""")

TransportName = Literal["auto", "grpc"]
"""`auto` moves a session to the framed endpoint if that can be reached; `grpc` uses only the gRPC ports."""
TRANSPORT_DEFAULT: TransportName = "auto"


@dataclass(frozen=True, slots=True)
class ParsedUrl:
    """A parsed URL: endpoints, keyspace and options."""

    endpoints: tuple[str, ...]
    keyspace: str = KEYSPACE_DEFAULT
    options: Options = OPTIONS_DEFAULT
    zone: str = ""
    """The zone of the client: replicas in this zone are preferred."""
    local: RunningCluster | None = None
    """The registration that the endpoints come from; the client then refuses any other cluster."""
    tls: TlsFiles | None = None
    """None: the connections are plain."""
    credentials: ClientCredentials = NO_CREDENTIALS
    is_default: bool = field(default=False, compare=False, repr=False)
    """Whether the program has named no cluster, so that this one was found in the environment."""
    transport: TransportName = TRANSPORT_DEFAULT

    @property
    def scheme(self) -> str:
        return "kv" if self.tls is None else "kvs"

    def tls_files(
        self, ca: FilePath | None = None, cert: FilePath | None = None, key: FilePath | None = None
    ) -> TlsFiles | None:
        """Return the files for TLS: the given ones, else those of the URL, else those of the environment.

        Raises InvalidRequest if files are given for a plain URL.
        """
        if self.tls is None:
            if ca or cert or key:
                raise InvalidRequest(f"{self} does not use TLS: write kvs:// to use the certificates")
            return None
        files = TlsFiles().overridden(*(os.environ.get(f"KVSTORE_TLS_{name.upper()}") for name in _TLS_SETTINGS))
        return files.overridden(self.tls.ca, self.tls.cert, self.tls.key).overridden(ca, cert, key)

    def __str__(self) -> str:
        path = "/" if self.keyspace == KEYSPACE_DEFAULT else f"/{self.keyspace}"
        return f"{self.scheme}://{','.join(self.endpoints)}{path}"


def parse_url(url: str, options: Options = OPTIONS_DEFAULT) -> ParsedUrl:
    """Parse a URL. Options that it does not contain are taken from `options`. Raises InvalidRequest.

    >>> parse_url("kv://10.0.0.1,10.0.0.2:7402/?timeout=2s").endpoints
    ('10.0.0.1:7401', '10.0.0.2:7402')
    """
    if _is_path(url):
        raise InvalidRequest(f"{url!r} {_PATH_ADVICE}")
    if not isinstance(url, str):
        raise InvalidRequest(f"a URL must be text, got {type(url).__name__}; {_EXPECTED_FORM}")
    url, credentials = split_credentials(url)

    scheme, hosts, keyspace, query = _split(url)

    endpoints = tuple(dict.fromkeys(endpoint_of(part) for part in hosts.split(",") if part.strip()))
    if not endpoints:
        raise InvalidRequest(f"{url!r} names no host; {_EXPECTED_FORM}")
    keyspace = keyspace or KEYSPACE_DEFAULT

    settings = _settings(url, query)
    files = TlsFiles(*(settings.get(name, "") for name in _TLS_SETTINGS))
    if scheme == "kv" and files != TlsFiles():
        raise InvalidRequest("a kv:// URL does not use TLS: write kvs:// to use the certificates")
    tls = files if scheme == "kvs" else None
    zone = settings.get("zone", "")
    transport = transport_of(settings.get("transport", TRANSPORT_DEFAULT))
    return ParsedUrl(
        endpoints, keyspace, _options(settings, options), zone, None, tls, credentials, transport=transport
    )


def transport_of(word: str) -> TransportName:
    """Return the name of a transport. Raises InvalidRequest, which lists the allowed words."""
    names: tuple[TransportName, ...] = get_args(TransportName)
    if word not in names:
        raise InvalidRequest(f"there is no transport {word!r}; choose one of: {', '.join(names)}")
    return names[names.index(word)]


def settings_named_in(url: str) -> set[str]:
    """Return the settings that a URL states, apart from credentials and files; none if the text is no URL.

    >>> sorted(settings_named_in("kv://db/default?acks=all")), settings_named_in("./data")
    (['acks', 'keyspace'], set())
    """
    if _is_path(url) or ":" not in url:
        return set()
    try:
        _, _, keyspace, query = _split(url)
    except InvalidRequest:  # `parse_url` reports it
        return set()
    named = {name for name, _ in parse_qsl(query) if name in _SETTINGS}
    return named | {"keyspace"} if keyspace else named


def _split(url: str) -> tuple[str, str, str, str]:
    """Return the scheme, the hosts, the keyspace and the query. Raises InvalidRequest for an unknown scheme."""
    # Not with urllib.parse.urlsplit: it accepts one host only, and refuses a list with an IPv6 address.
    scheme, mark, place = url.strip().partition("://")
    if not mark:
        scheme = "kv"
        place = url.strip()
    place, _, query = place.partition("#")[0].partition("?")
    hosts, _, path = place.partition("/")

    is_mistyped = not mark and place.lower().startswith(("kv:/", "kv//", "kvs:/", "kvs//"))
    if scheme.lower() not in ("kv", "kvs") or is_mistyped:
        raise InvalidRequest(f"{url!r}: the scheme is {scheme if mark else place[:4]!r}; {_EXPECTED_FORM}")
    return scheme.lower(), hosts, unquote(path.strip("/")), query


def _is_path(given: object) -> bool:
    if isinstance(given, str):
        return given.startswith((".", "/", "~", "file:/")) and "@" not in given  # an error must not show a password
    return isinstance(given, os.PathLike)


def endpoint_of(text: str) -> str:
    """Return `host:port`, with the default port if there is none, and IPv6 in brackets. Raises InvalidRequest.

    >>> endpoint_of("[::1]"), endpoint_of("db:7402")
    ('[::1]:7401', 'db:7402')
    """
    text = text.strip()
    found = _ENDPOINT.fullmatch(text)
    if found is None or (found["ipv6"] and not _is_ipv6(found["ipv6"])):
        raise InvalidRequest(f"{text!r} is not HOST or HOST:PORT (IPv6 goes in brackets: [::1]:{PORT_DEFAULT})")
    port = found["port"] if found["port"] is not None else str(PORT_DEFAULT)
    if not port.isdecimal() or len(port) > DIGITS_MAX or not 0 < int(port) < 65536:
        shown = text if port.isdecimal() else f"{found['host']}:…"  # it may be a password whose @HOST is missing
        raise InvalidRequest(f"{shown!r}: the port must be a number from 1 to 65535")
    return f"{found['host']}:{int(port)}"


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def _settings(url: str, query: str) -> dict[str, str]:
    settings = dict(parse_qsl(query, keep_blank_values=True))
    for name in settings:
        if name not in _SETTINGS + _TLS_SETTINGS:
            raise InvalidRequest(
                f"{url!r}: there is no setting {name!r}; known: {', '.join(_SETTINGS + _TLS_SETTINGS)}"
            )
    return settings


def _options(settings: dict[str, str], options: Options) -> Options:
    return options.changed(
        consistency=settings.get("consistency"),
        acks=settings.get("acks"),
        timeout=settings.get("timeout"),
        max_staleness=settings.get("max_staleness"),
        read=settings.get("read"),
        write=settings.get("write"),
        sloppy=flag_of(settings["sloppy"], "sloppy") if "sloppy" in settings else None,
    )


class Profile(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """A table `[profiles.NAME]` of the configuration file."""

    url: str = ""
    user: str = ""
    password_file: str = ""
    keyspace: str = ""
    consistency: str | None = None
    acks: str | None = None
    timeout: float | str | None = None
    max_staleness: float | str | None = None
    read: int | str | None = None
    write: int | str | None = None
    sloppy: bool | None = None

    def apply_to(self, options: Options) -> Options:
        """Return a copy of the options with the settings of this profile. Raises InvalidRequest."""
        return options.changed(
            consistency=self.consistency,
            acks=self.acks,
            timeout=self.timeout,
            max_staleness=self.max_staleness,
            read=self.read,
            write=self.write,
            sloppy=self.sloppy,
        )


class ConfigFile(msgspec.Struct, frozen=True):
    """The part of the configuration file that the client uses; other tables are ignored."""

    profile: str = ""
    profiles: dict[str, Profile] = msgspec.field(default_factory=dict)


def config_path(environment: Mapping[str, str] = os.environ) -> Path:
    folder = environment.get("XDG_CONFIG_HOME") or "~/.config"
    return Path(folder).expanduser() / "kvstore" / "config.toml"


def read_config_file(path: Path) -> ConfigFile:
    """Read the file; a missing one counts as empty. Raises ConfigError with the file, the key and the expected form."""
    try:
        return msgspec.convert(tomllib.loads(decode(path.read_bytes())), ConfigFile)
    except FileNotFoundError:
        return ConfigFile()
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: not readable as TOML: {error}") from None
    except msgspec.ValidationError as error:
        raise ConfigError(f"{path}: {error}") from None


def configured_target(
    name: str | None = None, environment: Mapping[str, str] = os.environ, profile: str | None = None
) -> ParsedUrl:
    """Return the cluster to connect to: `name` (a URL, a local cluster or a profile) if given, else the configured one.

    Raises ConfigError if the profile or the local cluster does not exist, or if a setting is invalid. Raises
    InvalidRequest for an empty name, which mostly comes from an unset variable.
    """
    if name == "":
        raise InvalidRequest("the name of the cluster is empty: pass None for the configured cluster")

    path = config_path(environment)
    wanted = profile or environment.get("KVSTORE_PROFILE", "")
    given = name or environment.get("KVSTORE_URL", "")
    if _url_of_profile(given, path):
        wanted = given
        given = ""
    chosen = _profile(wanted, path)

    bound = None if name else _cluster_of_url(environment)
    found = bound or _resolve_name(given or chosen.url, path)
    url, local = (found, None) if isinstance(found, str) else (found.url, found)

    try:
        if given and not _applies_to(chosen, url, path):
            chosen = Profile()
        target = parse_url(url, chosen.apply_to(Options()))
        environment = _without_overridden(environment, settings_named_in(name or ""), target.options)
        options = _from_environment(environment).apply_to(target.options)
        transport = transport_of(environment.get("KVSTORE_TRANSPORT") or target.transport)
    except InvalidRequest as error:
        raise ConfigError(f"invalid connection setting: {error}") from None

    url_keyspace = target.keyspace if "keyspace" in settings_named_in(given) else ""
    keyspace = environment.get("KVSTORE_KEYSPACE") or url_keyspace or chosen.keyspace or target.keyspace
    zone = environment.get("KVSTORE_ZONE") or target.zone
    credentials = target.credentials.or_else(ClientCredentials.from_environment(environment))
    if url == chosen.url or not chosen.url:  # another URL may lack TLS, or have further hosts
        credentials = credentials.or_else(ClientCredentials(chosen.user, password_file=chosen.password_file))
    return replace(
        target,
        keyspace=keyspace,
        options=options,
        zone=zone,
        local=local,
        credentials=credentials,
        is_default=not name,
        transport=transport,
    )


def _applies_to(profile: Profile, url: str, path: Path) -> bool:
    """Return whether a profile names no cluster, or one that shares an address with this URL."""
    if not profile.url:
        return True
    try:
        own = _resolve_name(profile.url, path)
        return bool(_addresses_of(url) & _addresses_of(own if isinstance(own, str) else own.url))
    except ConfigError, InvalidRequest:  # a profile whose cluster is gone must not prevent the use of others
        return False


def _addresses_of(url: str) -> set[str]:
    """The query is ignored, because its options may be valid only together with those of a profile."""
    return {endpoint.lower() for endpoint in parse_url(url.partition("?")[0]).endpoints}


def _without_overridden(environment: Mapping[str, str], named: set[str], options: Options) -> Mapping[str, str]:
    """Return the variables without those of the settings that a URL has named. `options` are those of the URL."""
    overridden = {f"KVSTORE_{setting.upper()}" for setting in named}
    if "consistency" in named and options.consistency is not Consistency.FOLLOWER:
        overridden.add("KVSTORE_MAX_STALENESS")  # it applies to follower reads only
    return {variable: text for variable, text in environment.items() if variable not in overridden}


def target_of(url: str | ParsedUrl | None) -> ParsedUrl:
    """Return the target for the argument of a client. A plain name is a host, unless a profile has it."""
    if isinstance(url, ParsedUrl):
        return url
    return configured_target(url) if url is None or _is_profile(url) else parse_url(url)


def _is_profile(name: str) -> bool:
    if not isinstance(name, str) or ":" in name:
        return False
    try:
        return bool(read_config_file(config_path()).profiles.get(name, Profile()).url)
    except ConfigError, RuntimeError:  # a host name works without a usable file or home folder
        return False


def _url_of_profile(name: str, path: Path) -> str:
    """Return the URL of the profile with this name; empty if there is none, or if a local cluster has the name."""
    profile = read_config_file(path).profiles.get(name) if isinstance(name, str) else None
    if profile is None or any(cluster.name == name for cluster in registered()):
        return ""
    return profile.url


def _profile(wanted: str, path: Path) -> Profile:
    file = read_config_file(path)
    name = wanted or file.profile
    if not name:
        return Profile()
    if name not in file.profiles:
        known = ", ".join(sorted(file.profiles)) or "none"
        raise ConfigError(f"{path}: there is no [profiles.{name}]; known: {known}")
    return file.profiles[name]


def _from_environment(environment: Mapping[str, str]) -> Profile:
    return Profile(
        consistency=environment.get("KVSTORE_CONSISTENCY") or None,
        acks=environment.get("KVSTORE_ACKS") or None,
        timeout=environment.get("KVSTORE_TIMEOUT") or None,
        max_staleness=environment.get("KVSTORE_MAX_STALENESS") or None,
        read=environment.get("KVSTORE_READ") or None,
        write=environment.get("KVSTORE_WRITE") or None,
        sloppy=flag_of(sloppy, "KVSTORE_SLOPPY") if (sloppy := environment.get("KVSTORE_SLOPPY")) else None,
    )


def _cluster_of_url(environment: Mapping[str, str]) -> RunningCluster | None:
    """Return the local cluster that KVSTORE_URL means according to KVSTORE_URL_CLUSTER; None if it is not set."""
    match environment.get("KVSTORE_URL_CLUSTER", "").split():
        case [name, timeline, url] if url == environment.get("KVSTORE_URL") and timeline.isdecimal():
            # The timeline is the id of the cluster's history. It may have changed since the variable was set, so a
            # present registration takes precedence.
            known = next((cluster for cluster in registered() if cluster.name == name), None)
            known = known or RunningCluster(name, url, pid=0, dir="", created=0.0, timeline=int(timeline))
            # The extra slash makes this URL differ from KVSTORE_URL, so that a user can give it to connect to whatever
            # cluster is there.
            return msgspec.structs.replace(known, url=url.replace("/?", "//?") if "/?" in url else f"{url}/")
    return None


def profiles_hint(path: Path) -> str:
    """Return the end of a message about a missing cluster: the profiles that name one, if there are any."""
    names = sorted(name for name, profile in read_config_file(path).profiles.items() if profile.url)
    return f"; you can give the name of a profile: {', '.join(names)}" if names else ""


def _resolve_name(name: str, path: Path) -> str | RunningCluster:
    """Return the given URL or the local cluster of that name; without a name the one that runs. Raises ConfigError.

    If none runs, the newest stopped one is returned: the client cannot reach it, and its error explains how to start
    it. Another cluster may use the default port meanwhile.
    """
    if _is_path(name):
        raise ConfigError(f"{name!r} {_PATH_ADVICE}")
    if not isinstance(name, str):
        raise ConfigError(f"a cluster is given as kv://HOST:PORT or by its name, got {name!r}")
    if ":" in name:
        return name

    known = registered()
    running = [cluster for cluster in known if is_alive(cluster.pid)]
    names = ", ".join(cluster.name for cluster in running) or "none"
    if not name and len(running) > 1:
        raise ConfigError(
            f"several local clusters are running ({names}); nothing was sent. Name one in KVSTORE_URL, with -c NAME, "
            "or with kvstore.connect(NAME)"
        )

    for cluster in (*running, *known):
        if name in ("", cluster.name):
            return cluster
    if not name:
        return URL_DEFAULT

    raise ConfigError(
        f"no cluster called {name!r} runs on this machine (running: {names}); to give an address, write kv://HOST:PORT"
        f"{profiles_hint(path)}"
    )
