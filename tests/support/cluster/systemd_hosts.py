"""Containers that boot Debian with systemd. They share a private network, and reach nothing else.

Each has an overlay of the image of tests/hosts.sh as its disk. The user `op` has sudo on all, and SSH to all.
"""

import os
import signal
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from kvstore.system.processes import wait_until

REBOOT = 133
"""The exit status of systemd-nspawn after `reboot`."""
BOOT = """
echo $$ > "$CGROUP/cgroup.procs"
mount -t overlay -o "lowerdir=$IMAGE/debian,upperdir=disk,workdir=scratch" overlay tree
mount -t tmpfs none /run
mount --bind "$CGROUP_ROOT" /sys/fs/cgroup
libraries=$(echo "$IMAGE"/debian/usr/lib/*-linux-gnu)
nspawn=$IMAGE/debian/usr/bin/systemd-nspawn
exec "$libraries"/ld-linux-*.so.? --library-path "$libraries/systemd:$libraries" "$nspawn" \
    -b -D tree -M "$NAME" --keep-unit --register=no --link-journal=no --resolv-conf=off --console=read-only \
    --bind-ro="$IMAGE/wheels:/wheels" --bind="$SHARED:/shared" --bind="$SHARED/backups:/var/backups/kvstore"
"""
FIRST_BOOT = """
useradd --create-home --shell /bin/bash op
[ -f /shared/key ] || ssh-keygen -q -t ed25519 -N '' -f /shared/key
install -d -o op ~op/.ssh
install -o op -m 600 /shared/key ~op/.ssh/id_ed25519
install -o op -m 600 /shared/key.pub ~op/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > /etc/ssh/ssh_known_hosts
echo 'op ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/op
printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' > /etc/pip.conf
"""


def _ip(line):
    subprocess.run(["ip", *line.split()], check=True)


class Host:
    def __init__(self, folder, network, variables):
        self.name = folder.name
        self._folder = folder
        self._network = network
        root = subprocess.check_output(["findmnt", "-nf", "-t", "cgroup2", "-o", "TARGET"], text=True).strip()
        own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
        self._cgroup = Path(root, own, network)
        self._variables = {**variables, "NAME": self.name, "CGROUP": self._cgroup, "CGROUP_ROOT": root}
        self._is_on = True

    @contextmanager
    def powered(self):
        self._cgroup.mkdir()
        self._boot()
        rebooting = threading.Thread(target=self._boot_after_each_reboot)
        rebooting.start()
        try:
            assert wait_until(self._has_booted, 300), (self._folder / "console").read_text()
            subprocess.run(self.command(FIRST_BOOT, "root"), check=True)
            yield self
        finally:
            self._is_on = False
            while rebooting.is_alive():
                if init := self._init():
                    os.kill(init, signal.SIGKILL)
                rebooting.join(5)
            for folder, _, _ in os.walk(self._cgroup, topdown=False):
                os.rmdir(folder)

    def command(self, script, user="op"):
        """Return the command line that runs a script on this host."""
        enter = ["nsenter", "-t", str(self._init()), "-m", "-u", "-i", "-n", "-p", "-r", "-w"]
        login = ["/usr/bin/setpriv", "--reuid", user, "--regid", user, "--init-groups", "--reset-env"]
        return [*enter, *login, "bash", "-ec", f"cd; export LANG=C.UTF-8; {script}"]

    def set_connected(self, is_connected):
        """Take its link to the private network down or up. For the other hosts, it is dead meanwhile."""
        _ip(f"-n {self._network} link set eth0 {'up' if is_connected else 'down'}")

    def _boot(self):
        words = ["nsenter", f"--net=/run/netns/{self._network}", "unshare", "--mount", "sh", "-ec", BOOT]
        with (self._folder / "console").open("a") as log:
            self._process = subprocess.Popen(
                words, cwd=self._folder, env=self._variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def _boot_after_each_reboot(self):
        while self._process.wait() == REBOOT and self._is_on:
            self._boot()

    def _init(self):
        found = subprocess.run(["pgrep", "-P", str(self._process.pid), "-x", "systemd"], capture_output=True)
        return int(found.stdout or 0)

    def _has_booted(self):
        assert self._process.returncode is None, (self._folder / "console").read_text()
        time.sleep(1)
        return not subprocess.run(self.command("systemctl is-active ssh", "root"), capture_output=True).returncode


@contextmanager
def _network(name):
    _ip(f"netns add {name}")
    try:
        yield name
    finally:
        _ip(f"netns delete {name}")


@contextmanager
def systemd_hosts(image, folder, names):
    """Yield the hosts by name. All see `folder/shared` as /shared, and mount its `backups` as their backup storage."""
    (folder / "shared/backups").mkdir(parents=True)
    variables = {"PATH": os.environ["PATH"], "IMAGE": image, "SHARED": folder / "shared"}
    addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, 1)}
    table = "127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in addresses.items())
    with ExitStack() as stack:
        switch = stack.enter_context(_network(f"kvstore-{os.getpid()}"))
        _ip(f"-n {switch} link add name switch up type bridge")
        hosts = {}
        for name, address in addresses.items():
            network = stack.enter_context(_network(f"{switch}-{name}"))
            _ip(f"-n {switch} link add name {name} up master switch type veth peer name eth0 netns {network}")
            _ip(f"-n {network} address add {address}/24 dev eth0")
            _ip(f"-n {network} link set eth0 up")
            _ip(f"-n {network} link set lo up")
            for part in ("disk/etc", "scratch", "tree"):
                (folder / name / part).mkdir(parents=True)
            files = {"hosts": table, "hostname": name, "resolv.conf": "", "machine-id": os.urandom(16).hex()}
            for file, text in files.items():
                (folder / name / "disk/etc" / file).write_text(f"{text}\n")
            hosts[name] = stack.enter_context(Host(folder / name, network, variables).powered())
        yield hosts
