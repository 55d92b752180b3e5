#!/usr/bin/env bash
# Collects the files of the image in deploy/rootfs: the two programs, the shared libraries that they need, and empty
# directories for data. The image needs nothing else, so it has no base image and no shell.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target="${CARGO_TARGET_DIR:-target}"
root=deploy/rootfs
rm -rf "$root"
mkdir -p "$root/data/db" "$root/data/peer" "$root/tmp"
for program in z4 z4t; do
  install -m 0755 "$target/dist/$program" "$root/$program"
  strip --strip-all "$root/$program"
done
# The output of ldd has lines like "name => path (address)" and "path (address)".
ldd "$target/dist/z4" "$target/dist/z4t" | grep -o '/[^ ]*lib[^ ]*' | sort -u | while read -r library; do
  install -D -m 0755 "$(readlink -f "$library")" "$root$library"
done
