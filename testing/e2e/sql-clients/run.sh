#!/bin/bash
# Installs real MySQL programs and tries z4 with them. `cargo xtask e2e` calls this from the root of the repository:
#
#   run.sh clients [CLIENT ...]   uses the SQL port of $PROGRAMS/z4 with these clients of check.py
#   run.sh corpus                 starts a MySQL 8, compares our answers with its own, and records them for the tests
set -euo pipefail
tools="${Z4_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/z4-tools}/real"
here="$(dirname "$0")"

need() {
  for name; do
    "$here/../real-programs/install" "$tools/$name" "$name"
  done
}

clients() {
  need odbc mysql-clients sql-python
  [[ $# != 0 && " $* " != *" java "* ]] || need jdbc
  Z4_MYSQL_CLIENTS="$tools/mysql-clients" "$tools/sql-python/bin/python" "$here/check.py" "$PROGRAMS" "$@"
}

corpus() {
  need mysql-8
  local bin="$tools/mysql-8/bin"
  folder="$(mktemp -d)"
  local server=("$bin/mysqld" --no-defaults --user="$(id -un)" --datadir="$folder/data" --log-error="$folder/log")
  "${server[@]}" --initialize-insecure
  "${server[@]}" --socket="$folder/socket" --skip-networking --mysqlx=0 --skip-log-bin &
  pid=$!
  trap 'kill $pid; wait $pid; rm -r "$folder"' EXIT
  export Z4_MYSQL="$bin/mysql --no-defaults --socket=$folder/socket --user=root"
  until $Z4_MYSQL --execute 'SELECT 1' >/dev/null 2>&1; do
    kill -0 $pid || { cat "$folder/log" >&2; exit 1; }
    sleep 0.2
  done
  "$bin/mysql_tzinfo_to_sql" /usr/share/zoneinfo 2>/dev/null | $Z4_MYSQL mysql
  cargo test -p z4-sql -- --ignored --nocapture live_mysql
}

case "${1:-}" in
  clients | corpus) "$@" ;;
  *) echo "usage: $0 clients [CLIENT ...] | corpus" >&2; exit 2 ;;
esac
