#!/usr/bin/env bash
# Tests the HTTP API against its OpenAPI document with schemathesis. Arguments go to pytest.
# Schemathesis is installed once into an environment of its own, .venv/schemathesis.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root"
kvstore_venv dev

export SCHEMATHESIS="$kvstore_root/.venv/schemathesis/bin/schemathesis"
if [ ! -x "$SCHEMATHESIS" ]; then
    "$kvstore_bin/python" -m venv .venv/schemathesis
    .venv/schemathesis/bin/python -m pip install -qq "schemathesis>=4.32,<5"
fi
"$kvstore_bin/python" -m pytest tests/gateway/http/test_schemathesis.py "$@"
