"""Verbs that set up a cluster on real hosts, and that start and stop the node which is installed on this one."""

import os
import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.formats import format_count
from kvstore.cli.parameters import Argument, ArgumentType, Option
from kvstore.cli.registry import Availability, CliCommand, Example, Parsed
from kvstore.cli.results import CliResult, ReportResult, StyledLine
from kvstore.core.errors import KvError
from kvstore.system import require_posix

if TYPE_CHECKING:
    from kvstore.deploy.cluster_folder import ClusterFolder
    from kvstore.deploy.host_folder import HostFolder
    from kvstore.deploy.layout import Layout

SECTION = "deployment"
PORTS = range(1024, 65_001)
READY_POLL_S = 0.3


@contextmanager
def _deploying() -> Iterator[None]:
    require_posix("setting up a cluster")
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # or gRPC logs a failed trial of certificates
    umask = os.umask(0o022)  # the node's account must be able to pass through new folders
    try:
        yield
    except KvError:
        raise
    except OSError as error:
        raise CommandRefused(str(error), exit_code=1) from error
    finally:
        os.umask(umask)


def _report(text: str, **facts: object) -> ReportResult:
    return ReportResult(blocks=[StyledLine(line) for line in text.splitlines()], document=facts)


def _texts(parsed: Parsed, name: str) -> list[str]:
    return [str(word) for word in parsed.words(name)]


def _cluster_folder(path: str) -> "ClusterFolder":
    from kvstore.deploy.cluster_folder import ClusterFolder

    return ClusterFolder(Path(path))


def _install_command(cluster: "ClusterFolder", *nodes: str) -> str:
    return shlex.join(["kvstore", "cluster", "install", str(cluster.path), *nodes])


def init(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.client.config import config_path
    from kvstore.client.discovery import registered
    from kvstore.tls.authority import KeyPair, make_authority

    name = str(parsed.word("name"))
    port = parsed.number("port") or 0
    if port not in PORTS:
        raise CommandRefused(f"--port: expected a number from {PORTS[0]} to {PORTS[-1]}, got {port}")
    if any(local.name == name for local in registered()):
        raise CommandRefused(f"-c {name} means a local cluster of this machine", "choose another name")
    ca = parsed.text("ca")
    key = parsed.text("ca_key")
    if key and not ca:
        raise CommandRefused("--ca-key needs --ca, the certificate of this key")
    authority = KeyPair.read(ca, key or ca) if ca else make_authority()
    cluster = _cluster_folder(parsed.text("dir") or name)
    cluster.create(name, _texts(parsed, "hosts"), port=port, shared_hosts=_texts(parsed, "host"), authority=authority)
    nodes = [folder.member.id for folder in cluster.hosts()]
    if len(nodes) < 3:
        context.warn(f"a cluster of {format_count(len(nodes), 'host')} does not survive the loss of one")
    text = f"""\
Wrote the folder {cluster.path} for {", ".join(nodes)}.
Keep {cluster.admin} safe: it has the key of the CA and the password of root.
Added the profile {name} to {config_path()}.

Next, install the nodes over SSH. Without root on the hosts, leave --sudo out.
  {_install_command(cluster)} --sudo
  kvstore -c {name} status
  kvstore -c {name} user add app --grant read,write:default --token

Without SSH, copy each host's folder to it, and run this there:
  sudo kvstore node install FOLDER"""
    return _report(text, cluster=name, dir=str(cluster.path), nodes=nodes)


def install_hosts(context: Context, parsed: Parsed) -> CliResult:
    cluster = _cluster_folder(parsed.word("dir"))
    return _start_hosts(context, parsed, cluster, cluster.hosts(_texts(parsed, "hosts")))


def add_host(context: Context, parsed: Parsed) -> CliResult:
    cluster = _cluster_folder(parsed.word("dir"))
    differences = cluster.differences()
    folder = cluster.add_host(str(parsed.word("host")), parsed.text("id"))
    if differences:
        context.warn(f"not copied to {folder.path}, because the other hosts differ: {', '.join(differences)}")
    if parsed.flag("install"):
        return _start_hosts(context, parsed, cluster, [folder])
    _warn_of_lone_founder(context, cluster)
    node = folder.member.id
    return _report(f"Wrote {folder.path}. Next: {_install_command(cluster, node)} [--sudo]", nodes=[node])


def renew(context: Context, parsed: Parsed) -> CliResult:
    cluster = _cluster_folder(parsed.word("dir"))
    cluster.renew(_texts(parsed, "host"))
    nodes = [folder.member.id for folder in cluster.hosts()]
    renewed = f"Renewed the certificates of {', '.join(nodes)}."
    if not parsed.flag("install"):
        return _report(f"{renewed} Next: {_install_command(cluster)} [--sudo]", nodes=nodes)
    _install_over_ssh(context, parsed, cluster, cluster.hosts(), starts=False)
    return _report(f"{renewed} Running nodes load them within seconds.", nodes=nodes)


def _start_hosts(
    context: Context, parsed: Parsed, cluster: "ClusterFolder", folders: Sequence["HostFolder"]
) -> CliResult:
    _install_over_ssh(context, parsed, cluster, folders, starts=True)
    nodes = [folder.member.id for folder in folders]
    wait_s = parsed.seconds("wait")
    may_lack_founders = any(peer.id not in nodes for folder in folders for peer in folder.config.peers)
    if not wait_s or may_lack_founders:
        _warn_of_lone_founder(context, cluster)
        return _report(f"OK  started: {', '.join(nodes)}", nodes=nodes, ready=False)
    context.note("waiting until the nodes are ready ...")
    deadline = time.monotonic() + wait_s
    for folder in folders:
        _wait_until_ready(folder, deadline)
    joined = [folder.member.client for folder in folders if not folder.is_founder]
    if joined and (founder := cluster.lone_founder()):  # any earlier, it might not have bootstrapped yet
        context.note(f"{founder.member.id} gets cluster.join, so that it forms no second cluster if it loses its disk")
        founder.add_join(joined)
        _install_over_ssh(context, parsed, cluster, [founder], starts=False)
    return _report(f"OK  ready: {', '.join(nodes)}", nodes=nodes, ready=True)


def _warn_of_lone_founder(context: Context, cluster: "ClusterFolder") -> None:
    if founder := cluster.lone_founder():
        context.warn(
            f"{founder.member.id} began alone, so its file needs cluster.join once another node is ready. "
            "`cluster install` adds that; without SSH, see docs/operate/resize.md"
        )


def _install_over_ssh(
    context: Context, parsed: Parsed, cluster: "ClusterFolder", folders: Sequence["HostFolder"], *, starts: bool
) -> None:
    """A host that fails does not keep the others from getting their files."""
    from tempfile import TemporaryDirectory

    from kvstore.deploy.ssh import SshInstaller
    from kvstore.deploy.wheel import write_wheel

    failed = []
    with TemporaryDirectory() as scratch:
        python = str(parsed.text("python"))
        ssh = SshInstaller(
            wheel=write_wheel(Path(scratch)), python=python, uses_sudo=parsed.flag("sudo"), starts=starts
        )
        for folder in folders:
            context.note(f"== {folder.host}")
            if not ssh.install(folder):
                failed.append(folder.member.id)
    if failed:
        again = _install_command(cluster, *failed) + (" --sudo" if ssh.uses_sudo else "")
        raise CommandRefused(f"not installed: {', '.join(failed)}", f"correct the cause above, then: {again}", 1)


def _wait_until_ready(folder: "HostFolder", deadline: float) -> None:
    from kvstore.local.process import readiness_problem

    while problem := readiness_problem(folder.member.http, ca=folder.config.tls.ca):
        if time.monotonic() > deadline:
            remedy = "read its log, and check that the ports in its node.toml are open"
            raise CommandRefused(f"{folder.member.id} is installed, but at {folder.member.http}: {problem}", remedy, 1)
        time.sleep(READY_POLL_S)


def _own_layout() -> "Layout":
    from kvstore.deploy.layout import own_layout

    return own_layout()


def install_node(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.deploy.host_folder import HostFolder
    from kvstore.deploy.installation import install

    layout = _own_layout()
    source = HostFolder(Path(parsed.word("dir")))
    for note in install(source, layout):
        context.note(note)
    installed = f"node {source.member.id} is installed in {layout.settings}"
    if parsed.flag("no_start"):
        return _report(installed, dir=str(layout.settings))
    context.note(installed)
    result = start(context, parsed)
    if not layout.has_systemd:
        result.notes.append("systemd does not manage this node: after a reboot or a crash, run `kvstore node start`")
    return result


def start(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.deploy.service import service_of

    service = service_of(_own_layout())
    state = "was running already" if service.is_running else "has started"
    service.start()
    return _report(f"the node {state}; its log: {service.log}", running=True, log=str(service.log))


def stop(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.deploy.service import service_of

    service_of(_own_layout()).stop()
    return _report("the node is stopped", running=False)


def restart(context: Context, parsed: Parsed) -> CliResult:
    from kvstore.deploy.installation import check_installed
    from kvstore.deploy.service import service_of

    layout = _own_layout()
    service = service_of(layout)
    for warning in check_installed(layout):
        context.note(warning)
    service.stop()
    return start(context, parsed)


_FOLDER = Argument("dir", ArgumentType.FOLDER, "DIR", help="the folder that `cluster init` has written")
_SHARED_HOST = Option("host", metavar="HOST", many=True, help="a further name of every node, such as a load balancer")
_INSTALL = Option("install", kind=ArgumentType.FLAG, help="also install the files, as `cluster install` does")
_WAIT = Option("wait", kind=ArgumentType.DURATION, default=60, help="seconds for the nodes to become ready")
_SSH_OPTIONS = (
    Option("sudo", kind=ArgumentType.FLAG, help="install a system service, instead of a node of the login user"),
    Option("python", metavar="PROGRAM", default="python3", help="Python 3.11 or later on the hosts"),
)
_COMMANDS = (
    CliCommand(
        ("cluster", "init"),
        "write all files for a cluster on your hosts",
        init,
        SECTION,
        arguments=(
            Argument("name", help="the name of the cluster, and of your profile for it"),
            Argument("hosts", metavar="HOST", many=True, help="a host name or an IP address; or HOST=ZONE"),
        ),
        options=(
            _SHARED_HOST,
            Option("dir", kind=ArgumentType.FOLDER, metavar="DIR", help="the new folder (default: NAME)"),
            Option("port", kind=ArgumentType.NUMBER, default=7401, help="the port for clients; the others follow it"),
            Option("ca", kind=ArgumentType.FILE, metavar="FILE", help="sign with this CA instead of a new one"),
            Option("ca_key", kind=ArgumentType.FILE, metavar="FILE", help="the key of that CA"),
        ),
        examples=(Example("cluster init shop db1 db2 db3 --host lb.example.com"),),
        about="Each host gets a folder with its configuration, certificates and systemd unit. The folder admin has\n"
        "the CA and the password of root. Nothing is overwritten, and no host is contacted.",
    ),
    CliCommand(
        ("cluster", "install"),
        "install and start the nodes over SSH",
        install_hosts,
        SECTION,
        arguments=(_FOLDER, Argument("hosts", metavar="HOST", many=True, required=False, help="default: all")),
        options=(*_SSH_OPTIONS, _WAIT),
        examples=(
            Example("cluster install shop --sudo"),
            Example("cluster install shop db2", "without root"),
        ),
        about="Installs this version of kvstore on hosts that have none, and runs `kvstore node install` there.\n"
        "It can be repeated, and never restarts or upgrades a node.",
    ),
    CliCommand(
        ("cluster", "add-host"),
        "write the files of one more host, which joins the cluster",
        add_host,
        SECTION,
        arguments=(_FOLDER, Argument("host", help="a host name or an IP address; or HOST=ZONE")),
        options=(
            Option("id", metavar="NAME", help="the id of its node (default: the host name)"),
            _INSTALL,
            *_SSH_OPTIONS,
            _WAIT,
        ),
        examples=(
            Example("cluster add-host shop db4 --install --sudo"),
            Example("cluster add-host shop db2 --id db2b", "the node db2 was removed"),
        ),
        about="The host gets the settings and the file `environment` that all other hosts have in common.",
    ),
    CliCommand(
        ("cluster", "renew"),
        "renew the certificates of all hosts for a year",
        renew,
        SECTION,
        arguments=(_FOLDER,),
        options=(_SHARED_HOST, _INSTALL, *_SSH_OPTIONS),
        examples=(Example("cluster renew shop --install --sudo"),),
        about="The certificates keep their names and their CA. No node is started or restarted.",
    ),
    CliCommand(
        ("node", "install"),
        "put the folder of this host in place, and start its node",
        install_node,
        SECTION,
        arguments=(replace(_FOLDER, help="the folder of this host from `cluster init`"),),
        options=(Option("no_start", kind=ArgumentType.FLAG, help="only install the files"),),
        examples=(Example("node install db1"),),
        about="As root it creates the account kvstore, /etc/kvstore, /var/lib/kvstore and a systemd service.\n"
        "Other users get ~/kvstore-node. Without root or systemd, the node runs as a background process.",
    ),
    CliCommand(("node", "start"), "start the installed node, unless it runs", start, SECTION),
    CliCommand(("node", "stop"), "stop the installed node", stop, SECTION),
    CliCommand(("node", "restart"), "check the installed node's configuration, and restart it", restart, SECTION),
)
COMMANDS = tuple(
    replace(
        command,
        run=_deploying()(command.run),
        where=Availability.CLI,
        advice={"ConfigError": f"see: kvstore help {command.name}"},
    )
    for command in _COMMANDS
)
