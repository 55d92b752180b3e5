"""Runs Celery's own integration suite on z4, and on Redis as the control. Further arguments go to pytest.

    cargo xtask e2e celery-suite

The suite comes from the source package of the installed Celery. Many of its cases count in Redis how often a task has
run, and so they skip all other backends. We give them a Redis for that, and take the skip out of our copy.

It fails if a case passes on Redis and not on z4, unless that case looks into Redis itself.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Dict
from xml.etree import ElementTree

import celery
from celery_app import Program, free_port, serve
from hosts import Hosts

SUITE_SECONDS = 3600
ABOUT_AZURE = "t/integration/test_backend.py"
ABOUT_REDIS = re.compile(
    r"\.test_(redis_backend|connection_recovery|backend_leak_in_fixture_teardown)\."
    r"|\.test_(redis_subscribed_channels_leak|task_redis_result_backend|chord_on_error)\b"
)
"""The cases that read the keys, channels or connections that Celery has in Redis."""


def download(folder: Path) -> Path:
    """Returns the folder with the unpacked source package."""
    only_source = ["--quiet", "--no-deps", "--no-binary", "celery", "--dest", folder]
    subprocess.run([sys.executable, "-m", "pip", "download", *only_source, f"celery=={celery.__version__}"], check=True)
    shutil.unpack_archive(next(folder.glob("celery-*.tar.gz")), folder)

    source = folder / f"celery-{celery.__version__}"
    for name in ("test_canvas.py", "test_tasks.py", "test_group_chains.py"):
        file = source / "t/integration" / name
        skip = r"""((?:result_backend|TEST_BACKEND)\.startswith)\(\(?['"]redis[^)]*\)+"""
        file.write_text(re.sub(skip, r'\1(("redis", "z4"))', file.read_text()))
    return source


def start(source: Path, folder: Path, url: str, cleanup: ExitStack) -> Program:
    """Starts the suite with a Redis of its own. Without a URL, that is also the broker and the backend."""
    shutil.copytree(source, folder)
    port = free_port()
    serve(cleanup, port, ["redis-server", "--bind", "127.0.0.1", "--port", port], folder / "redis.log")

    url = url or f"redis://127.0.0.1:{port}"
    options = ["-v", "-p", "celery.contrib.pytest", "--timeout=300", "--junitxml=cases.xml"]
    command = [sys.executable, "-m", "pytest", "t/integration", "--ignore", ABOUT_AZURE, *options]
    variables = {"TEST_BROKER": url, "TEST_BACKEND": url, "REDIS_PORT": str(port), "C_FORCE_ROOT": "1"}
    suite = Program([*command, *sys.argv[1:]], folder / "log", **variables)
    cleanup.callback(suite.kill)
    return suite


def outcomes(suite: Program) -> Dict[str, str]:
    """Waits for a suite. Returns `passed` for each case, or else what has happened to it."""
    assert suite.process.wait(SUITE_SECONDS) in (0, 1), suite.log.read_text()
    found = {}
    for case in ElementTree.parse(suite.log.with_name("cases.xml")).iter("testcase"):
        troubles = [f"{each.tag}: {each.text}" for each in case if each.tag in ("failure", "error", "skipped")]
        found[f"{case.get('classname')}.{case.get('name')}"] = troubles[0] if troubles else "passed"
    return found


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="z4-suite-") as name, ExitStack() as cleanup:
        folder = Path(name)
        source = download(folder)
        hosts = cleanup.enter_context(Hosts(Path(os.environ["Z4_BINARY"]), folder, count=1))
        suites = [start(source, folder / "redis", "", cleanup), start(source, folder / "z4", hosts.url, cleanup)]
        on_redis, on_z4 = map(outcomes, suites)

    lost = [case for case, outcome in on_redis.items() if outcome == "passed" != on_z4.get(case)]
    worse = [case for case in lost if not ABOUT_REDIS.search(case)]
    for case in worse:
        print(f"── {case}\n{on_z4.get(case, 'not run')[-3000:]}")
    for case in (case for case, outcome in on_redis.items() if outcome.startswith(("failure", "error"))):
        print(f"fails on Redis: {case}: {on_redis[case].strip().splitlines()[-1]}")
    for name, cases in (("Redis", on_redis), ("z4", on_z4)):
        print(f"on {name}: {dict(Counter(outcome.partition(':')[0] for outcome in cases.values()))}")
    print(f"{len(lost) - len(worse)} cases look into Redis, and {len(worse)} others are worse on z4")

    has_control = list(on_redis.values()).count("passed") > len(on_redis) / 2
    return 0 if has_control and not worse else 1


if __name__ == "__main__":
    sys.exit(main())
