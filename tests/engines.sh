#!/usr/bin/env bash
# Runs the tests that need Arrow, DuckDB, Polars, Dask or numpy, and all scripts of docs/examples at a small size.
# Arguments go to pytest. The engines are installed once into an environment of their own, .venv/engines.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root"
kvstore_venv dev

if ! cmp -s pyproject.toml .venv/engines/pyproject.toml; then
    "$kvstore_bin/python" -m venv .venv/engines
    .venv/engines/bin/python -m pip install -qq -e ".[dev,examples]"
    cp pyproject.toml .venv/engines/
fi
.venv/engines/bin/python -m pytest tests/examples "$@"
