#!/usr/bin/env bash
# Prints how many lines of `apply` in z4-tasks its randomized test runs by itself, and lists the others in
# target/apply-coverage/missed. Only that crate is built again. The argument is the time in seconds.
#
# It counts every line of the crate, except for the files and functions below, which no log entry can reach. These lists
# are kept by hand, so some encoders and helpers of reads are still counted.
set -euo pipefail
cd "$(dirname "$0")/.."
other_files='/(rustc|tests|reads|salvage|regroup|check|health|shares|lease_absence|deadlines|explain|sender|growth)(/|\.rs)'
other_functions=$(grep -v '^#' xtask/apply-coverage.ignore)

tools=${Z4_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/z4-tools}/real/coverage
testing/e2e/real-programs/install "$tools" coverage
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/apply-coverage
mkdir -p "$work"
program=$("${CARGO:-cargo}" rustc -p z4-tasks --lib --profile test --message-format json-render-diagnostics -- -Cinstrument-coverage |
  grep -o '"executable":"[^"]*' | sed 's/.*"//')
LLVM_PROFILE_FILE=$work/raw Z4_RANDOM_SECONDS=${1:-300} "$program" random_commands

"$tools/bin/llvm-profdata" merge --sparse "$work/raw" --output "$work/all"
"$tools/bin/llvm-cov" show "$program" --instr-profile "$work/all" --show-instantiations=false --ignore-filename-regex "$other_files" |
  awk -F'|' -v others="${other_functions//$'\n'/;}" -v missed="$work/missed" '
    BEGIN { for (row = split(others, rows, ";"); row; row--) for (n = split(rows[row], words, " "); n > 1; n--) ignored[words[1] words[n]] }
    /^\/.*:$/ { file = $0; counts = sub(".*/crates/tasks/src/", "", file) }
    $3 ~ /^mod tests \{/ { counts = 0 }
    $3 !~ /^ *\/\// && match($3, /fn [a-z_0-9]+/) { name = substr($3, RSTART + 3, RLENGTH - 3) }
    counts && $2 ~ /[0-9]/ && !((file name) in ignored) {
      lines++
      if ($2 ~ /^ *0$/) print file, name, $0 >missed; else run++
    }
    END { printf "%d of %d lines: %.1f %%\n", run, lines, 100 * run / lines }'
