#!/usr/bin/env bash
# `anabranch kv --dir`, three nodes of each role, against three nodes of etcd: 256 clients, each of which writes one value of 256 bytes
# after the other. All writes are on the disks of a majority before they are acknowledged. Both serve in turn; what counts are medians.
# One program is the clients of both: they share 8 connections, as those of a service do, and then have one each.
#
# Usage: benches/etcd.sh
# ROUNDS (3) and ANABRANCH (the command) may be set. Wants etcd, redis-cli and protoc (Debian's packages etcd-server,
# redis-tools and protobuf-compiler).
set -eu
cd "$(dirname "$0")/.."
if [ -z "${ANABRANCH:-}" ]; then
  cargo build --release -q --bin anabranch
  ANABRANCH=${CARGO_TARGET_DIR:-target}/release/anabranch
fi
puts=${CARGO_TARGET_DIR:-benches/etcd/target}/release/etcd-puts
cargo build --release -q --manifest-path benches/etcd/Cargo.toml
out=$(mktemp -d)
servers=()
stop() {
  [ "${#servers[@]}" = 0 ] || { kill "${servers[@]}" && wait "${servers[@]}" || true; }
  servers=()
  rm -rf "$out/data"
}
trap 'stop; rm -rf "$out"' EXIT

measure() { # WHO ENDPOINT…
  for connections in 8 256; do
    "$puts" 256 $connections 5 "${@:2}" >> "$out/$1-$connections"
  done
  stop
}

for round in $(seq "${ROUNDS:-3}"); do
  echo "round $round" >&2
  members=n1=http://127.0.0.1:12380,n2=http://127.0.0.1:22380,n3=http://127.0.0.1:32380
  endpoints=()
  for i in 1 2 3; do
    clients=http://127.0.0.1:${i}2379 peers=http://127.0.0.1:${i}2380
    etcd --name n$i --data-dir "$out/data/n$i" --initial-cluster $members --initial-cluster-state new \
      --listen-client-urls $clients --advertise-client-urls $clients \
      --listen-peer-urls $peers --initial-advertise-peer-urls $peers > "$out/log$i" 2>&1 &
    servers+=($!)
    endpoints+=($clients)
  done
  # It retries until they lead.
  until "$puts" 1 1 1 "${endpoints[@]}" > /dev/null 2>&1; do sleep 0.5; done
  measure etcd "${endpoints[@]}"

  "$ANABRANCH" kv --port 7391 --dir "$out/data" > "$out/log" 2>&1 &
  servers+=($!)
  until redis-cli -p 7391 ping 2> /dev/null | grep -q PONG; do sleep 0.1; done
  measure kv redis://127.0.0.1:7391
done

echo "| connections | store | writes a second | median, ms | 99th percentile, ms |"
echo "|---|---|---|---|---|"
median() { cut -d ' ' -f "$2" "$out/$1" | sort -n | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }
for connections in 8 256; do
  for who in etcd kv; do
    echo "| $connections | $who | $(median $who-$connections 1) | $(median $who-$connections 2) | $(median $who-$connections 3) |"
  done
done
