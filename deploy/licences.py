#!/usr/bin/env python3
"""Prints the licences of the crates that are compiled into z4 and z4t. Most demand that a package has their text."""

import json
import subprocess
from collections import defaultdict
from pathlib import Path


def run(line):
    return subprocess.check_output(line.split(), text=True)


used = {
    tuple(line.split()[:2])
    for line in run("cargo tree -p z4 -p z4t -e normal,no-proc-macro --prefix none").splitlines()
}
users = defaultdict(list)
for crate in json.loads(run("cargo metadata --format-version 1 --filter-platform " + run("rustc --print host-tuple")))[
    "packages"
]:
    if crate["source"] and (crate["name"], "v" + crate["version"]) in used:
        files = Path(crate["manifest_path"]).parent.rglob("*")
        files = sorted(
            file for file in files if file.is_file() and file.name.startswith(("LICEN", "COPYING", "NOTICE"))
        )
        for text in [file.read_text(errors="replace") for file in files] or [crate["license"]]:
            users[text.strip()].append(crate["name"])
for text, names in users.items():
    print(f"\n==== {', '.join(names)}\n\n{text}")
