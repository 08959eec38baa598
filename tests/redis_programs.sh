#!/usr/bin/env bash
# Third-party Redis programs, unchanged, against a cluster of three nodes. Prints program, version and result.
#
#     tests/redis_programs.sh                   # all of them
#     tests/redis_programs.sh Django ioredis    # those whose names contain one of these words
#
# The first run installs their newest versions into ${XDG_CACHE_HOME:-~/.cache}/kvstore/redis-programs; remove that
# folder to update them. Programs whose tool (npm, valkey-cli, valkey-benchmark) is missing are skipped.
set -uo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root" || exit 1
kvstore_venv run || exit 1
exec "$kvstore_bin/python" -m tests.redis_programs.run "$@"
