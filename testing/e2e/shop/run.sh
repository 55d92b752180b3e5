#!/usr/bin/env bash
# Runs main.py with the server in $Z4_BINARY. It gets a network, mounts and processes of its own, which end with it.
set -euo pipefail
((EUID == 0)) || { echo "the shop mounts file systems, so run it as root" >&2; exit 1; }
Z4_BINARY=$(realpath "${Z4_BINARY:?name the server to test}")
cd "$(dirname "$0")/../../.."
. .ci/tools >&2

for package in network pgbouncer eatmydata haproxy shop; do
  with $package true >&2
done
export EATMYDATA=$Z4_TOOLS/real/eatmydata/bin/libeatmydata.so
export PYTHONPATH=${SHOP_SOURCES:-$PWD}/clients/python/src:$PWD/clients/python/tests:$PWD/testing/e2e/outbox:$PWD/testing/e2e/webhooks:$PWD/testing/e2e/shop
# The shell stays, to reap the children of killed workers.
with haproxy unshare --pid --fork --kill-child --mount-proc sh -c '"$@"; exit' sh \
  "$Z4_TOOLS/real/shop/bin/python" testing/e2e/shop/main.py "$@"
