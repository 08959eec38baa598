#!/usr/bin/env bash
# Five real nodes, real faults, one report, one verdict, about a minute: makes .venv, then see cluster/demo.py. Exit
# status 0 if every check passed, 1 if not. Without a terminal it asks nothing. --help says what can be chosen.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/venv.sh"
kvstore_venv run
cd "$kvstore_root"
exec "$kvstore_bin/python" -m cluster.demo "$@"
