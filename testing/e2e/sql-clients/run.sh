#!/bin/bash
# Installs real MySQL programs and tries z4 with them. The Makefile calls this from the root of the repository:
#
#   run.sh clients [CLIENT ...]   uses the SQL port of target/debug/z4 with these clients of check.py
#   run.sh corpus                 starts a MySQL 8, compares our answers with its own, and records them for the tests
#
# MariaDB's programs come from Debian's packages, which needs root or sudo. Oracle's come from conda-forge, which needs
# micromamba. They and the Python packages go into the folder $Z4_TOOLS, as in .ci/tools.
set -euo pipefail
tools="${Z4_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/z4-tools}"
here="$(dirname "$0")"

debian() {
  local sudo=()
  dpkg -s "$@" >/dev/null 2>&1 && return
  ((EUID == 0)) || sudo=(sudo)
  "${sudo[@]}" apt-get update -qq
  "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends "$@" >/dev/null
}

# Takes a folder, a file that shows that all is there, and the packages.
conda_forge() {
  [[ -e "$tools/$1/$2" ]] && return
  command -v micromamba >/dev/null || { echo "Oracle's programs come from conda-forge: install micromamba" >&2; exit 1; }
  micromamba create --quiet --yes --prefix "$tools/$1" --override-channels --channel conda-forge "${@:3}"
}

clients() {
  debian mariadb-client odbc-mariadb unixodbc python3-venv
  [[ $# != 0 && " $* " != *" java "* ]] || debian libmariadb-java default-jdk-headless
  conda_forge mysql-clients bin/mysqlshow 'mysql-connector-odbc=9.*' 'mysql-client=9.*'
  [[ -x "$tools/sql-python/bin/pip" ]] || python3 -m venv "$tools/sql-python"
  "$tools/sql-python/bin/pip" install --quiet --disable-pip-version-check --requirement "$here/requirements.txt"
  Z4_MYSQL_CLIENTS="$tools/mysql-clients" "$tools/sql-python/bin/python" "$here/check.py" "${CARGO_TARGET_DIR:-target}/debug" "$@"
}

corpus() {
  debian tzdata
  conda_forge mysql-8 bin/mysqld 'mysql-server=8.4.*' 'mysql-client=8.4.*'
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
