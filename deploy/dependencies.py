#!/usr/bin/env python3
"""Describes the crates that are compiled into z4 and z4t.

`dependencies.py licences` prints their licences. Most demand that a package has their text.
`dependencies.py sbom` prints a software bill of materials in CycloneDX 1.5, which scanners compare with advisories.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path


def run(line):
    return subprocess.check_output(line.split(), text=True)


def purl(name, version):
    return f"pkg:cargo/{name}@{version.replace('+', '%2B')}"


def dependency_graph():
    """Returns the direct dependencies of each crate. `cargo metadata` would add those that only tests turn on."""
    graph, path = {}, []
    tree = run("cargo tree -p z4 -p z4t -e normal,no-proc-macro --prefix depth")
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        path[int(depth) :] = [purl(name, version)]
        graph.setdefault(path[-1], set())
        if len(path) > 1:
            graph[path[-2]].add(path[-1])
    return graph


def print_licences(crates):
    users = defaultdict(list)
    for crate in filter(lambda crate: crate["source"], crates):
        files = sorted(Path(crate["manifest_path"]).parent.rglob("*"))
        files = [file for file in files if file.is_file() and file.name.startswith(("LICEN", "COPYING", "NOTICE"))]
        for text in [file.read_text(errors="replace") for file in files] or [crate["license"]]:
            users[text.strip()].append(crate["name"])
    for text, names in users.items():
        print(f"\n==== {', '.join(names)}\n\n{text}")


def print_sbom(crates, graph):
    locked = re.findall(r'name = "(.+)"\nversion = "(.+)"\n.+\nchecksum = "(.+)"', Path("Cargo.lock").read_text())
    hashes = {purl(name, version): [{"alg": "SHA-256", "content": checksum}] for name, version, checksum in locked}

    def component(crate):
        reference = purl(crate["name"], crate["version"])
        return {
            "type": "application" if crate["name"] in ("z4", "z4t") else "library",
            "bom-ref": reference,
            "purl": reference,
            "name": crate["name"],
            "version": crate["version"],
            "licenses": [{"expression": re.sub(" */ *", " OR ", crate["license"])}],
            "hashes": hashes.get(reference, []),
        }

    sbom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": next(component(crate) for crate in crates if crate["name"] == "z4")},
        "components": [component(crate) for crate in crates if crate["name"] != "z4"],
        "dependencies": [{"ref": crate, "dependsOn": sorted(used)} for crate, used in sorted(graph.items())],
    }
    print(json.dumps(sbom, indent=1))


if sys.argv[1:] not in (["licences"], ["sbom"]):
    sys.exit(__doc__)

graph = dependency_graph()
metadata = json.loads(run("cargo metadata --format-version 1 --filter-platform " + run("rustc --print host-tuple")))
crates = [crate for crate in metadata["packages"] if purl(crate["name"], crate["version"]) in graph]
if sys.argv[1] == "sbom":
    print_sbom(crates, graph)
else:
    print_licences(crates)
