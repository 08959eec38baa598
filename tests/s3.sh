#!/usr/bin/env bash
# Tests backups against SeaweedFS, an S3 server, on loopback. Arguments go to pytest. Needs `weed` on the PATH, or its
# path in WEED; conda-forge has it as `seaweedfs`. s3fs is installed once into .venv/s3.
set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root"
if ! command -v "${WEED:-weed}" >/dev/null; then
    echo "weed was not found: install seaweedfs from conda-forge, and put it on the PATH or in WEED" >&2
    exit 1
fi
kvstore_venv dev

packages="$kvstore_root/.venv/s3"
if [ ! -d "$packages" ]; then
    "$kvstore_bin/python" -m pip install -qq --target "$packages" "s3fs>=2024.3"
fi
PYTHONPATH="$packages" "$kvstore_bin/python" -m pytest -m heavy \
    tests/client/backup/test_targets.py tests/end_to_end/operations/test_backup_s3.py "$@"
