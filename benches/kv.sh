#!/usr/bin/env bash
# `anabranch kv`, three nodes of each role, against one Redis: sets and gets a second by redis-benchmark, in memory and with
# each write on disk before it is acknowledged. Both serve in turn; what counts are medians.
#
# Usage: benches/kv.sh
# ROUNDS (3), REQUESTS (1000000 in pipelines, a tenth of it without), KEYS (one, as redis-benchmark has it) and ANABRANCH (the
# command) may be set. Wants
# redis-server, redis-cli and redis-benchmark (Debian's packages redis-server and redis-tools).
set -eu
cd "$(dirname "$0")/.."
if [ -z "${ANABRANCH:-}" ]; then
  cargo build --release -q --bin anabranch
  ANABRANCH=${CARGO_TARGET_DIR:-target}/release/anabranch
fi
requests=${REQUESTS:-1000000}
port=7391
server=
out=$(mktemp -d)
stop() {
  [ -z "$server" ] || { kill "$server" && wait "$server" || true; }
  server=
}
trap 'stop; rm -rf "$out"' EXIT

start() { # WHO WHERE
  rm -rf "$out/data"
  mkdir "$out/data"
  case "$1 $2" in
    "redis memory") exec redis-server --port $port --save "" --appendonly no ;;
    "redis disk") exec redis-server --port $port --save "" --appendonly yes --appendfsync always --dir "$out/data" ;;
    "kv memory") exec "$ANABRANCH" kv --port $port ;;
    "kv disk") exec "$ANABRANCH" kv --port $port --dir "$out/data" ;;
  esac > "$out/log" 2>&1 &
  server=$!
  until redis-cli -p $port ping 2> /dev/null | grep -q PONG; do
    kill -0 "$server" || { cat "$out/log" >&2; exit 1; }
    sleep 0.1
  done
}

load() { redis-benchmark -p $port -d 256 -c 50 ${KEYS:+-r "$KEYS"} --csv "$@"; }

for round in $(seq "${ROUNDS:-3}"); do
  for where in memory disk; do
    for who in redis kv; do
      echo "round $round: $who, $where" >&2
      start $who $where
      # Not counted: an election, and memory that is touched for the first time.
      load -t set -P 16 -n $((requests / 4)) > /dev/null
      for depth in 16 1; do
        n=$((depth == 1 ? requests / 10 : requests))
        # A line each for SET and GET: the name, then how many a second.
        load -t set,get -P $depth -n $n |
          awk -F '"' -v to="$out/$who-$where-$depth" '$2 ~ /^[SG]ET$/ { print $4 >> (to "-" $2) }'
      done
      stop
    done
  done
done

median() { sort -n "$out/$1" | awk '{ all[NR] = $1 } END { printf "%.0f", all[int((NR + 1) / 2)] }'; }

echo "| where | pipeline | command | Redis | kv | share |"
echo "|---|---|---|---|---|---|"
for where in memory disk; do
  for depth in 16 1; do
    for what in SET GET; do
      redis=$(median "redis-$where-$depth-$what")
      kv=$(median "kv-$where-$depth-$what")
      echo "| $where | $depth | $what | $redis | $kv | $(awk "BEGIN { printf \"%.2f\", $kv / $redis }") |"
    done
  done
done
