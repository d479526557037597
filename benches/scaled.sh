#!/usr/bin/env bash
# Every base program against what the rewriter made of it, over loopback TCP, at saturation: with each node held to 5% of
# a CPU (SLICE), and by what the dearest node costs on a core of its own. docs/performance.md says how and why.
#
# Usage: benches/scaled.sh [NAME …]      (all if none is named)
# DURATION (seconds a measurement, 1), ROUNDS (3), SLICE (5%) and ANABRANCH (the command) may be set. Wants control groups:
# run it as root. The table comes last, and on standard output alone.
#
# Sizes: one leader and three of what it asks, as published; one replica where replicas are partitioned, in three
# partitions; five partitions for whole protocols. Two-phase commit comes a second time, with one node less and partitions
# where the work is: eight of the coordinator, four of the others. Replicas of MultiPaxos keep 500 slots for laggards, in
# base and scaled form alike, and not 10,000 as by default: here three of them share two caches with twenty-four other
# nodes, and what falls out of the cache would be measured. KEEP says another number.
set -eu
cd "$(dirname "$0")/.."
# name, goal by the busiest node, partitions; where sizes are not the default: params, roles, those that the scaled
# form partitions with /P, or with a number of their own
all="independent   1.5 1
functional    1.5 1
monotone      1.5 1
state_machine 1.5 1
cohash        1.5 3 leader=1 replica=1/P
dependencies  1.5 3 leader=1 replica=1/P
partial       1.5 3 leader=1 replica=1/P
voting        5   5
two_pc        5   5
two_pc        5   4 coordinator=1/8 participant=3/P broadcaster=/P
multi_paxos   3   5 keep:${KEEP:-500} proposer=1 acceptor=3/P replica=3 proxy=/P"
for name in "$@"; do
  grep -q "^$name " <<< "$all" || {
    echo "usage: benches/scaled.sh [NAME …], of" $(cut -d' ' -f1 <<< "$all") >&2
    exit 2
  }
done
if [ -z "${ANABRANCH:-}" ]; then
  cargo build --release -q --bin anabranch
  ANABRANCH=${CARGO_TARGET_DIR:-target}/release/anabranch
fi
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

deployment() { # PROTOCOL PARTITIONS SIZES…: a file; without partitions that of the base
  local file=$out/$1.toml partitions=$2 size role instances
  printf 'protocol = "%s"\ndurability = "off"\n' "$1" > "$file"
  shift 2
  for size in "$@"; do
    case $size in
    *:*) printf '\n[params]\n%s = %s\n' "${size%:*}" "${size#*:}" >> "$file" ;;
    *)
      role=${size%=*}
      instances=${size#*=}
      instances=${instances%/*}
      [ -n "$instances$partitions" ] || continue # a part, of which the base has none
      printf '\n[roles.%s]\n' "$role" >> "$file"
      [ -z "$instances" ] || printf 'instances = %s\n' "$instances" >> "$file"
      size=${size/%\/P//$partitions}
      case $size in */?*) [ -z "$partitions" ] || printf 'partitions = %s\n' "${size#*/}" >> "$file" ;; esac
      ;;
    esac
  done
  echo "$file"
}

while read -r name goal partitions sizes; do
  [ $# = 0 ] || case " $* " in *" $name "*) ;; *) continue ;; esac
  args=(--partitions "$partitions")
  if [ -n "$sizes" ]; then
    # shellcheck disable=SC2086
    args+=(--deployment "$(deployment "$name" "" $sizes)" --deployment "$(deployment "${name}_scaled" "$partitions" $sizes)")
  fi
  "$ANABRANCH" bench "$name" "${name}_scaled" "${args[@]}" --slice "${SLICE:-5%}" \
    --duration "${DURATION:-1}" --rounds "${ROUNDS:-3}" > "$out/$name.txt" 2> "$out/$name.log" || {
    tail "$out/$name.log" >&2
    exit 1
  }
  cat "$out/$name.txt" >&2
  # NAME_scaled over NAME: 2.70× as it ran, 5.10× with a machine for each node (ROLE COST → ROLE COST µs)
  awk -v name="$name" -v goal="$goal" '$1 == name "_scaled" && $5 ~ /×$/ { n = $2 } $2 == "over" {
    gsub("[×()]", "")
    printf "%-14s %5s %9.2f %10.2f %6s   %s %s → %s %s µs\n", name, n, $4, $8, goal, $15, $16, $18, $19
  }' "$out/$name.txt" >> "$out/summary"
done <<< "$all"

printf '%-14s %5s %9s %10s %6s   %s\n' base nodes 'as run ×' 'own cores ×' goal 'dearest node, µs of CPU an operation'
cat "$out/summary"
