#!/usr/bin/env bash
# `report-card.sh PROGRAMS [PART…]` prints the tables of docs/RELIABILITY.md, and fails if a promise was broken. The
# parts are the functions below; the default is all of them. MINUTES, SEEDS and FUZZ_SECONDS say how long they try.
set -euo pipefail
programs=$(realpath "$1")
cd "$(dirname "$0")/.."
logs=${CARGO_TARGET_DIR:-target}/report-card
mkdir -p "$logs"

# Runs a command, and keeps its output in the log $1.
logged() {
  "${@:2}" >"$logs/$1" 2>&1 || { tail -n 40 "$logs/$1" >&2; exit 1; }
}

faults() {
  cargo xtask e2e report --minutes "${MINUTES:-60}" --programs "$programs"
}

stalls() {
  CHECK_LATENCY=1 cargo xtask e2e stalls --long --programs "$programs"
  echo
  cargo xtask e2e steady --minutes "${MINUTES:-30}" --programs "$programs"
}

shop() {
  cargo xtask e2e shop --minutes "${MINUTES:-60}" --programs "$programs"
}

simulation() {
  printf '| simulation | seeds | simulated hours | violations |\n|---|--:|--:|--:|\n'
  for scenario in run cluster workers disasters; do
    # The planted bugs stay off. With the feature, `bugs` can use the same build.
    logged $scenario cargo run --quiet --profile sim -p z4-sim --features planted-bugs --bin z4-sim -- $scenario --seeds "${SEEDS:-1000}"
    awk -v name=$scenario '
      /^(seeds|clusters) / { seeds = $2; hours = sub(/.*simulated /, "") ? int($1) : "not counted" }
      /^violations / { print "| `" name "` | " seeds " | " hours " | " $2 " |" }' "$logs/$scenario"
  done
}

bugs() {
  logged bugs cargo xtask bugs
  printf '| planted bugs | found | seeds until then, median | at most |\n|--:|--:|--:|--:|\n'
  grep '^bug-' "$logs/bugs" | sort -n -k 4 | awk '
    $2 == "found" { found++ }
    $3 == "after" { seeds[n++] = $4 }
    END { print "| " NR " | " found " | " seeds[int(n / 2)] " | " seeds[n - 1] " |" }'
}

fuzz() {
  logged fuzz cargo xtask fuzz --seconds "${FUZZ_SECONDS:-60}"
  printf '| fuzz target | inputs without a crash |\n|---|--:|\n'
  awk '/^fuzzing / { name = $2 } /number_of_executed_units/ { print "| `" name "` | " $2 " |" }' "$logs/fuzz"
}

overload() {
  "$programs/z4-bench" overload
}

shift
for part in ${*:-faults stalls shop simulation bugs fuzz overload}; do
  $part
  echo
done
