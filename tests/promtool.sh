#!/usr/bin/env bash
# Prints the folder of promtool, which tests the alerting rules. If it is not on the PATH, it is unpacked once from the
# package of Debian or Ubuntu into .cache/promtool. That needs no root, and starts no Prometheus server.
set -euo pipefail

folder="$(CDPATH="" cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)/.cache/promtool"
if found="$(PATH="$PATH:$folder" command -v promtool)"; then
    dirname "$found"
    exit
fi
if ! command -v apt-get >/dev/null; then
    echo "promtool was not found: install Prometheus, and put its promtool on the PATH" >&2
    exit 1
fi

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
cd "$work"

# A new machine may have no package lists, and only root may update those of the system.
mkdir -p lists/partial
apt=(-qq -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o Acquire::Retries=3)
apt-get "${apt[@]}" update >&2 || true  # an unrelated source may fail

# Up to Debian 12, promtool is part of the server's package.
apt-get "${apt[@]}" download promtool >/dev/null 2>&1 || apt-get "${apt[@]}" download prometheus >&2
dpkg-deb --extract ./*.deb unpacked

mkdir -p "$folder"
mv unpacked/usr/bin/promtool "$folder/promtool.part"
mv "$folder/promtool.part" "$folder/promtool"
echo "$folder"
