#!/usr/bin/env bash
# Five real nodes, real faults, one report, one verdict, about two minutes: makes .venv, then runs `kvstore demo`.
# Exit status 0 if every check passed, 1 if not. Without a terminal it asks nothing. --help lists the options.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/venv.sh"
kvstore_venv run
cd "$kvstore_root"
exec "$kvstore_bin/python" -m chaos demo "$@"
