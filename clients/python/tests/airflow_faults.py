"""Runs a DAG of Airflow on three secured hosts, while each of them in turn is killed and frozen.

    cargo xtask e2e airflow

Of Airflow's settings for Celery, only the two URLs are changed. The DAG has one stage for each fault: a step that waits
for us, and then steps that the scheduler sends right into the fault. It sends a single step itself, and several from
new processes, so the stages have both. No step has a retry, and each must run once.
"""

from __future__ import annotations

import itertools
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Callable, List

from celery_app import Program, free_port, serve
from hosts import Hosts
from servers import until

from z4 import Client

AIRFLOW = Path(sys.executable).with_name("airflow")
WITHIN = 300
STAGES = list(itertools.product((1, 3), (signal.SIGSTOP, signal.SIGKILL), range(3)))
"""How many steps are sent together, the fault, and its host."""

DAG = f"""
from datetime import datetime

from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG, chain

def step(name, then="true"):
    return BashOperator(task_id=name, bash_command=f"cd $AIRFLOW_HOME; echo {{name}} >> notes; {{then}}")

with DAG("faults", schedule="@once", is_paused_upon_creation=False, start_date=datetime(2020, 1, 1)):
    stages = []
    for stage, width in enumerate({[width for width, _, _ in STAGES]}):
        stages.append(step(f"gate{{stage}}", f"until [ -e gate{{stage}} ]; do sleep 0.05; done"))
        stages.append([step(f"step{{stage}}.{{number}}") for number in range(width)])
    chain(*stages, step("gate{len(STAGES)}"))
"""


class Airflow:
    """The four programs of Airflow, with SQLite."""

    def __init__(self, home: Path, url: str, cleanup: ExitStack) -> None:
        self.home, port = home, free_port()
        (home / "dags").mkdir(parents=True)
        (home / "dags/faults.py").write_text(DAG)
        (home / "notes").touch()
        settings = {
            "AIRFLOW_HOME": str(home),
            "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
            "AIRFLOW__CELERY__BROKER_URL": url,
            "AIRFLOW__CELERY__RESULT_BACKEND": url,
            "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
            "AIRFLOW__API__BASE_URL": f"http://127.0.0.1:{port}",
        }

        subprocess.run([AIRFLOW, "db", "migrate"], env={**os.environ, **settings}, check=True, capture_output=True)
        serve(cleanup, port, [AIRFLOW, "api-server", "-H", "127.0.0.1", "-p", port], home / "api.log", **settings)
        self.programs = []
        for words in ("dag-processor", "scheduler --skip-serve-logs", "celery worker --skip-serve-logs"):
            self.programs.append(Program([AIRFLOW, *words.split()], home / f"{words.split()[0]}.log", **settings))
            cleanup.callback(self.programs[-1].kill)

    def notes(self) -> List[str]:
        """Returns the steps that have begun."""
        return (self.home / "notes").read_text().split()

    def has(self, rows: str) -> bool:
        """Returns whether its database has such rows."""
        with closing(sqlite3.connect(self.home / "airflow.db", timeout=WITHIN)) as database:
            return bool(database.execute(f"SELECT 1 FROM {rows}").fetchall())

    def until(self, condition: Callable[[], bool], what: str) -> None:
        """Waits for something. Fails as soon as a step has failed or a program has ended."""

        def is_met() -> bool:
            assert all(program.process.poll() is None for program in self.programs), "a program has ended"
            assert not self.has("task_instance WHERE state = 'failed'"), "a step has failed"
            return condition()

        try:
            until(is_met, what, WITHIN)
        except AssertionError:
            for program in self.programs[1:]:
                print(f"── {program.log.name}\n{program.log.read_text()[-20_000:]}")
            raise


def run_stage(airflow: Airflow, hosts: Hosts, stage: int) -> None:
    """Lets the DAG go from one gate to the next, with a fault."""
    width, fault, index = STAGES[stage]
    print(f"{fault.name} for host {index}, and {width} steps", flush=True)
    (airflow.home / f"gate{stage}").touch()
    airflow.until(lambda: airflow.has(f"task_instance WHERE task_id = 'gate{stage}' AND state = 'success'"), "the gate")

    process = hosts.servers[index].process
    process.send_signal(fault)
    airflow.until(lambda: f"gate{stage + 1}" in airflow.notes(), "the next gate")

    if fault == signal.SIGKILL:
        process.wait()
        hosts.restart(index)
    else:
        process.send_signal(signal.SIGCONT)
    airflow.until(hosts.is_complete, "the host")


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="z4-airflow-") as folder, ExitStack() as cleanup:
        hosts = cleanup.enter_context(Hosts(Path(os.environ["Z4_BINARY"]), Path(folder), is_secured=True))
        hosts.z4t(
            "role", "create", "celery", "--verbs", "push,consume,read,read-payloads,change", "--queues", "celery/*"
        )
        url = hosts.add_user("airflow", "--role", "celery", "--queues", "celery/*")
        hosts.z4t("user", "grant", "airflow", "--role", "key-writer", "--keys", "celery/*")
        airflow = Airflow(Path(folder) / "airflow", url, cleanup)

        airflow.until(lambda: "gate0" in airflow.notes(), "the first step")
        for stage in range(len(STAGES)):
            run_stage(airflow, hosts, stage)
        airflow.until(lambda: airflow.has("dag_run WHERE state = 'success'"), "the end of the DAG")
        with Client(url) as client:
            until(lambda: not any(client.tasks("celery/default", "leased")), "the last acks")

        runs = Counter(airflow.notes())
        assert list(runs.values()) == [1] * (1 + sum(1 + width for width, _, _ in STAGES)), runs
        log = airflow.programs[1].log.read_text()
        timeouts = [log.count(f"[Try {number} of") for number in (1, 2, 3)]
        print(f"each of {len(runs)} steps has run once; sends that timed out once, twice and three times: {timeouts}")
        print(hosts.z4t("queue", "list"))


if __name__ == "__main__":
    main()
