#!/usr/bin/env bash
# Checks formatting, lint and types, and runs tests.
#
#     tests/run.sh            the quick suite of tests/quick.txt: about five minutes on two cores
#     tests/run.sh --full     the suite that CI runs; one test installs and tries the oldest allowed dependencies
#     tests/run.sh -k raft    other arguments go to pytest, and select from the full suite
#     tests/run.sh -m heavy   long runs of benchmarks and seeds, which the full suite leaves out
#
# Needs bash and Python 3.11 or later. A failed check does not stop the tests, it makes the exit status 1 and is named
# above pytest's closing line, which is always the last line printed.
set -uo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/../cluster/venv.sh"
cd "$kvstore_root" || exit 1
kvstore_venv dev || exit 1

if [ "$#" -eq 0 ]; then
    set -- $(grep -v '^#' tests/quick.txt)  # unquoted: each line is one argument
elif [ "$1" = --full ]; then
    shift
fi

failed=""
check() {
    local name="$1"
    shift
    echo "== $name"
    "$@" || failed="${failed:+$failed, }$name"
}

# The checks use one core. Meanwhile the other one compiles the tests, which each worker would do by itself.
unset PYTHONDONTWRITEBYTECODE
"$kvstore_bin/python" -m pytest --collect-only -q "$@" >/dev/null 2>&1 &
check "ruff format" "$kvstore_bin/python" -m ruff format --check .
check "ruff check" "$kvstore_bin/python" -m ruff check .
check "mypy --strict" "$kvstore_bin/python" -m mypy
wait

echo "== pytest"
KVSTORE_FAILED_CHECKS="$failed" "$kvstore_bin/python" -m pytest -n 2 -m "not heavy" "$@"
status=$?
if [ "$status" -eq 0 ] && [ -n "$failed" ]; then
    status=1
fi
exit "$status"
