# A backlog that uses every task feature of the previous release. `upgrade.rs` fills it on one release, and drains it on
# another. Usage: bash upgrade_backlog.sh fill|drain PREFIX, with the client in $Z4T.
set -euo pipefail
p=$2
z4t() { "$Z4T" --timeout 60s "$@"; }
push() { z4t task push "$p/$1" "${@:2}"; }
set_queue() { z4t queue set "$p/$1" --create "${@:2}"; }
id_of() { z4t task list "$p/$1" --state "$2" -o json | jq -r .id; }

check() {
  [[ $2 == "$3" ]] || { echo "$p: $1: expected '$2', got '$3'" >&2; exit 1; }
}

# Runs the tasks of a queue, which must be the given ones in this order, and no others.
expect() {
  check "$1" "${*:2}" "$(z4t consume "$p/$1" --count $(($# - 1)) --idle 30s -o json | jq -r .payload | xargs)"
  expect_none "$1"
}

expect_none() {
  check "$1 has more tasks" 0 "$(z4t queue get "$p/$1" -o json | jq '.due + .leased')"
}

fill() {
  push priority low --priority 200
  push priority high --priority 1 --type mail --meta customer=c7 --ttl 30d --time-limit 1h --max-attempts 3
  push delay dated --deliver-at 2099-01-01T00:00:00Z
  push large "$(printf 'text%.0s' {1..5000})"

  set_queue serial --serial
  push serial first --group acme
  push serial second --group acme
  z4t consume "$p/serial" --count 1 --nack busy --retry-after 1d
  set_queue limited --rate 100/s --concurrency 1 --group-concurrency 1
  push limited one --group acme
  push limited two --group acme
  push paused held
  z4t queue pause "$p/paused"

  push unique original --key k
  push debounce stale --key k --key-policy debounce --delay 1d
  push window used --key k --key-window 1d
  z4t consume "$p/window" --count 1
  push request once --request-id "$p"

  push kept question --keep 1d
  z4t consume "$p/kept" --count 1 --exec 'echo answer'
  push step source
  z4t consume "$p/step" --count 1 --exec 'echo follow-up' --follow-up "$p/next"

  local parent
  parent=$(push parent parent)
  push waits waits --after "$parent" --on-failure wait
  z4t consume "$p/parent" --count 1 --nack broken --dead
  parent=$(push doomed doomed)
  push cascades cascades --after "$parent"
  push runs runs --after "$parent" --on-failure run

  set_queue letters
  set_queue orders --dead-letter-queue "$p/letters"
  push orders letter
  z4t consume "$p/orders" --count 1 --nack declined --dead

  printf 'done\nopen\n' | z4t batch open "$p/members" --tasks - --close --on-success "$p/callback" --payload finished
  z4t consume "$p/members" --count 1
  z4t schedule create "$p/schedule" yearly --cron @yearly --payload report
}

drain() {
  expect priority high low
  expect_none delay
  z4t task run "$(id_of delay waiting)"
  expect delay dated
  check large 20000 "$(z4t consume "$p/large" --count 1 -o json | jq '.payload | length')"

  check "the failed task still holds its group" "" "$(z4t consume "$p/serial" --idle 200ms)"
  z4t task run "$(z4t task list "$p/serial" -o json | jq -r 'select(.payload == "first").id')"
  expect serial first second
  expect limited one two
  check "the queue is still paused" true "$(z4t queue get "$p/paused" -o json | jq '.paused != null')"
  z4t queue resume "$p/paused"
  expect paused held

  push unique duplicate --key k || true
  expect unique original
  z4t task run "$(push debounce fresh --key k --key-policy debounce)"
  expect debounce fresh
  push window early --key k --key-window 1d || true
  expect_none window
  push request once --request-id "$p"
  expect request once

  check result answer "$(z4t task wait "$(id_of kept done)")"
  expect next follow-up

  expect_none waits
  z4t task redrive "$(id_of parent dead)"
  expect parent parent
  expect waits waits
  z4t consume "$p/doomed" --count 1 --nack broken --dead
  expect runs runs
  expect_none cascades

  z4t queue send-back "$p/letters" --yes
  expect orders letter

  expect members open
  expect callback finished
  z4t schedule run "$p/schedule" yearly
  expect schedule report
}

"$1" >/dev/null
