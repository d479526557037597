#!/usr/bin/env bash
# Instructions that an operation costs one node of a role, counted by callgrind (user mode only).
#
# Usage: benches/ticks.sh PROTOCOL ROLE [CLIENTS]      KEEP=FILE keeps the profile
set -eu
[ $# -ge 2 ] || { echo "usage: benches/ticks.sh PROTOCOL ROLE [CLIENTS]" >&2; exit 2; }
cd "$(dirname "$0")/.."
cargo build --release -q -p anabranch-benches --bin ticks
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
for clients in ${3:-1 64 1024}; do
  rounds=$((10000 / clients + 1))
  valgrind --tool=callgrind --callgrind-out-file="$out/callgrind" --collect-atstart=no --toggle-collect='ticks::counted*' \
    "${CARGO_TARGET_DIR:-target}/release/ticks" "$1" "$clients" "$rounds" "$2" > /dev/null 2> "$out/log" || { cat "$out/log" >&2; exit 1; }
  n=$(awk '/Collected :/ { print $4 }' "$out/log")
  [ "$n" -gt 0 ] || { echo "$1 has no role $2" >&2; exit 2; }
  echo "$1, $2, $clients clients: $((n / (clients * rounds))) instructions an operation"
  [ -z "${KEEP:-}" ] || cp "$out/callgrind" "$KEEP"
done
