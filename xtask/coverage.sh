#!/usr/bin/env bash
# Prints how many lines of each crate the Rust tests, the guide and short simulations run. Only our own crates are built
# again.
#
# `coverage.sh server-sim [SEEDS]` counts only the lines that the server simulation runs.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${Z4_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/z4-tools}/real/coverage
testing/e2e/real-programs/install "$tools" coverage
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work=$target/coverage
rm -rf "$work"
mkdir -p "$work"
# With %c, the counters are in a mapped file. Otherwise the servers that tests kill would count for nothing.
# The wrapper needs bash, because dash drops variables such as CARGO_BIN_EXE_z4-sim.
printf '#!/usr/bin/env bash\nexec "$@" -Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation\n' >"$work/rustc"
chmod +x "$work/rustc"
export RUSTC_WORKSPACE_WRAPPER=$work/rustc LLVM_PROFILE_FILE=$work/%m%c.profraw CARGO_INCREMENTAL=0

failed=0
if [[ ${1:-} == server-sim ]]; then
  echo "--object=$target/sim/z4-server-sim" >"$work/objects"
  cargo run --quiet --profile sim -p z4-server-sim -- --seeds "${2:-300}" >&2 || failed=1
else
  cargo test --workspace --no-run --message-format json | grep -o '"executable":"[^"]*' | sed 's/.*"/--object=/' >"$work/objects"
  cargo nextest run --workspace --no-fail-fast --status-level fail || failed=1
  cargo xtask guide >/dev/null || failed=1
  for scenario in run cluster workers disasters; do
    "$target/debug/z4-sim" $scenario --seeds 16 >/dev/null || failed=1
  done
fi

"$tools/bin/llvm-profdata" merge --sparse "$work"/*.profraw --output "$work/all"
printf '| crate | lines | run |\n|---|--:|--:|\n'
"$tools/bin/llvm-cov" export "@$work/objects" --instr-profile "$work/all" --format lcov --summary-only --ignore-filename-regex '/(tests|examples)(/|\.rs)' |
  awk -F: -v root="$PWD/" '
    $1 == "SF" { crate = index($2, root) == 1 ? substr($2, length(root) + 1) : ""; sub("/src/.*", "", crate) }
    $1 == "LF" { lines[crate] += $2 }
    $1 == "LH" { run[crate] += $2 }
    END { for (crate in lines) if (crate ~ /^(crates|bin)\//) printf "| `%s` | %d | %.0f %% |\n", crate, lines[crate], 100 * run[crate] / lines[crate] }' | sort
exit $failed
