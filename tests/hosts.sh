#!/usr/bin/env bash
# Installs, upgrades and uninstalls a cluster on Debian containers with systemd, sshd and sudo, and replaces a dead host.
# Arguments go to pytest; -s shows the transcript.
# Needs root, debootstrap, micromamba, overlayfs and cgroup2. Debian and the wheels are downloaded once into .venv/hosts.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root"
if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null || ! command -v micromamba >/dev/null; then
    echo "this suite needs root, debootstrap and micromamba" >&2
    exit 1
fi
kvstore_venv dev

export HOST_IMAGE="$kvstore_root/.venv/hosts"
if [ ! -d "$HOST_IMAGE/debian" ]; then
    packages=systemd-sysv,systemd-container,dbus,libpam-systemd,openssh-server,sudo,python3-venv
    debootstrap --variant=minbase --include="$packages" bookworm "$HOST_IMAGE/incomplete"
    # Debian's own Python is too old.
    micromamba create --yes --quiet --channel conda-forge --prefix "$HOST_IMAGE/incomplete/opt/python" \
        --relocate-prefix /opt/python python=3.15
    ln -s /opt/python/bin/python3.15 "$HOST_IMAGE/incomplete/usr/local/bin"
    mv "$HOST_IMAGE/incomplete" "$HOST_IMAGE/debian"
fi
mkdir -p "$HOST_IMAGE/wheels"
"$kvstore_bin/python" -m pytest -m heavy tests/deploy/test_hosts.py "$@"
