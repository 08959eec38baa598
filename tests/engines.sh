#!/usr/bin/env bash
# Runs the tests that need Arrow, DuckDB, Polars, Dask or numpy, and all scripts of docs/examples at a small size.
# Arguments go to pytest. The engines are installed once into an environment of their own, .venv/engines.
set -euo pipefail

unset PYTHONDONTWRITEBYTECODE  # tests/run.sh gives the reason

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root"
kvstore_venv dev

if ! cmp -s .venv/kvstore-stamp .venv/engines/kvstore-stamp; then
    packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }
    "$kvstore_bin/python" -m venv --clear --without-pip .venv/engines
    # It sees the packages of .venv, so that pip installs only the engines.
    packages "$kvstore_bin/python" >"$(packages .venv/engines/bin/python)/dev.pth"
    PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt \
        .venv/engines/bin/python -m pip install -qq --no-compile -e ".[examples]"
    cp .venv/kvstore-stamp .venv/engines/
fi
.venv/engines/bin/python -m pytest tests/examples "$@"
