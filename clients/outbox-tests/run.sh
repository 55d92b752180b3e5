#!/usr/bin/env bash
# Tests that all clients can push in a transaction, with a real PostgreSQL and the server in $Z4_BINARY. It downloads
# the database libraries, on which the clients themselves do not depend. Its arguments go to pytest.
set -euo pipefail
Z4_BINARY=$(realpath "${Z4_BINARY:?name the server to test}")
cd "$(dirname "$0")/../.."
. .ci/tools

libraries=$Z4_TOOLS/outbox-tests
[[ -x $libraries/bin/pip ]] || "$DJANGO_PYTHON" -m venv "$libraries"
z4_pip "$libraries/bin/python" django,celery pytest 'psycopg[binary]' psycopg2-binary asyncpg 'sqlalchemy[asyncio]'

# Debian's libraries for Go are no modules. So our client joins them in a GOPATH.
module=$(go -C clients/go list -m)
mkdir -p "$(dirname "$libraries/src/$module")"
ln -sfn "$PWD/clients/go" "$libraries/src/$module"
export GO111MODULE=off GOPATH=$libraries:/usr/share/gocode GOFLAGS=-gcflags=$module/...=-lang=go1.24

for package in node-pg node-split2 node-xtend; do
  with $package true
  export NODE_PATH=$Z4_TOOLS/real/$package/bin${NODE_PATH:+:$NODE_PATH}
done

export PYTHONPATH=$PWD/clients/python/tests:$PWD/clients/python/examples/django_shop
with postgresql with postgresql-go \
  "$libraries/bin/python" -B -m pytest --quiet -p no:cacheprovider clients/outbox-tests "$@"
