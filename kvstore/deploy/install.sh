# Runs on a host, beside a wheel of kvstore and the folder `host`: sh install.sh PYTHON [OPTIONS OF node install]
# An installed kvstore is kept, because a node may be running from it.
set -eu
umask 022
cd "$(dirname "$0")"
python=$1
shift

venv=$HOME/kvstore-node/venv
if [ "$(id -u)" = 0 ]; then
    venv=/opt/kvstore
elif [ -d /etc/kvstore ]; then
    echo "error: the node of this host was installed by root: add --sudo" >&2
    exit 1
fi

if [ ! -x "$venv/bin/kvstore" ]; then
    if ! "$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))'; then
        echo "error: the host needs Python 3.11 or later: install it, or give its name with --python" >&2
        exit 1
    fi
    echo "installing kvstore in $venv ..."
    "$python" -m venv "$venv"
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check ./kvstore-*.whl
fi
exec "$venv/bin/kvstore" node install host "$@"
