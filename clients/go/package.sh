#!/usr/bin/env bash
# `package.sh OUT VERSION` makes the archive of the Go module in the folder OUT, and its reference in OUT/reference.
set -euo pipefail
mkdir -p "$1/reference"
out=$(realpath "$1")
cd "$(dirname "$0")"

tar czf "$out/z4-go-$2.tar.gz" --owner 0 --group 0 --transform 's,^,z4-go/,' --exclude conformance \
  go.mod README.md LICENSE-* *.go examples internal z4test
{ go doc -all . && go doc -all ./z4test; } >"$out/reference/go.txt"
