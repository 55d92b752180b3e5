"""A small shop that uses everything at once, while faults overlap. Start it with `cargo xtask e2e shop`.

    outbox --+-> order ---> a batch: pick --> pack ---> parcel --+-> webhook
    SQS -----+   Python              Go       TypeScript         +-> invoice --> mail
                   +-> dead-letter queue --> refund                  Python      Celery

The application reaches the hosts through HAProxy, and the receiver of its webhooks has a rate limit. A schedule counts
the stock each second, the hosts make backups, and a tenant misbehaves. Faults and deployments come in rounds.
After each, `z4t status` must become quiet and stay so. A run that fails keeps its logs, its ledger and its disks.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from random import Random
from typing import Iterator, Sequence

import network
from application import Shop
from cluster import Cluster, Failed, run
from databases import Z4, Outbox, Postgres
from faults import STEPS, Fault, rounds, upgrade_rounds
from ledger import Ledger
from report import Report
from servers import until
from watch import Watch, clock, say

#: The first deployment, split, new host and new secret come in these rounds.
ROUNDS_MIN = 5
#: Ends the search for a fault that does not exist.
ROUNDS_MAX = 2_000
#: The faults of a round begin within so many seconds.
STAGGER_SECONDS = 6
CALM_SECONDS = 10
#: `status` remembers failed attempts for a minute, and a split takes a while.
QUIET_WITHIN = 120


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=1, help=f"how long; at least {ROUNDS_MIN} rounds are played")
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6), help="chooses the faults")
    parser.add_argument("--only", metavar="TEXT", help="play only rounds that have a fault with this text in its name")
    parser.add_argument("--skip-fsync", action="store_true", help="plant a bug: the hosts skip fsync")
    parser.add_argument("--direct", action="store_true", help="connect the application to the hosts, without a proxy")
    parser.add_argument("--upgrade-from", type=Path, metavar="Z4", help="begin with this server, and upgrade it")
    options = parser.parse_args()

    network.isolate()
    # PostgreSQL runs as another user, who must get to its folder.
    folder = Path(tempfile.mkdtemp(prefix="z4-shop-", dir="/tmp"))
    folder.chmod(0o711)
    say(f"seed {options.seed}, logs in {folder}")
    shop = build(folder, options.upgrade_from or Z4, options.skip_fsync, has_proxy=not options.direct)
    random = Random(options.seed)
    plan = upgrade_rounds(shop, options.upgrade_from) if options.upgrade_from else rounds(shop, random)
    if options.only:
        plan = (faults for faults in islice(plan, ROUNDS_MAX) if any(options.only in each.name for each in faults))
    findings = trade(shop, plan, options.minutes, random, 1 if options.skip_fsync else ROUNDS_MIN)

    for name, found in findings.items():
        for each in found[:30]:
            say(f"FAILED: {name}: {each}")
    if any(findings.values()):
        return 1
    for host in shop.cluster.hosts:
        host.kill()
        run("umount", host.disk)
    shutil.rmtree(folder, ignore_errors=True)
    return 0


def build(folder: Path, program: Path, skips_fsync: bool, has_proxy: bool) -> Shop:
    os.environ["LEDGER"] = str(folder / "ledger")
    postgres = Postgres(folder / "postgres")
    postgres.folder.mkdir()
    postgres.create()
    outbox = Outbox(postgres)
    cluster = Cluster(folder, program, outbox.url(), skips_fsync, has_proxy)

    def is_formed() -> bool:
        with suppress(Failed):
            return "tolerates the failure of 1 host" in cluster.z4t("status")
        return False

    until(is_formed, "a cluster")
    shop = Shop(cluster, outbox)
    # Otherwise the planted bug would lose the whole cluster, which is too easy to notice.
    run("sync", "--file-system", *(host.disk for host in cluster.hosts))
    return shop


def trade(
    shop: Shop, plan: Iterator[list[Fault]], minutes: float, random: Random, rounds_min: int
) -> dict[str, Sequence[object]]:
    """Takes orders under faults, and prints the report. Returns what each check has found."""
    threads = ThreadPoolExecutor(16)
    watch = Watch(shop)
    shop.open(threads)
    shop.services.append(threads.submit(watch.run))
    until(lambda: watch.is_quiet(0) and all(map(Ledger().times.get, STEPS)), "the first orders", QUIET_WITHIN)

    start = time.time()
    played: list[Fault] = []
    errors: list[object] = []
    with noting(errors):
        watch.observe_calm(CALM_SECONDS)
        for number, faults in enumerate(plan, 1):
            played += faults
            for each in [threads.submit(fault.play, watch, random.uniform(0, STAGGER_SECONDS)) for fault in faults]:
                each.result()
            with noting(errors):
                until(partial(watch.is_quiet, time.time()), "a quiet `status` after the faults", QUIET_WITHIN)
            say(f"round {number} is over")
            watch.observe_calm(CALM_SECONDS)
            if number >= rounds_min and time.time() >= start + 60 * minutes:
                break
    end = time.time()

    with noting(errors):
        shop.close()
    with noting(errors):
        # A follow-up on its way is in no queue, so empty queues alone are not enough.
        until(lambda: shop.is_drained() and not Ledger().missing(), "the last orders")
    report = Report(shop, watch, played, start, end)
    report.findings["errors during the run"] = errors
    report.print()
    return report.findings


@contextmanager
def noting(errors: list[object]) -> Iterator[None]:
    """Notes an error and goes on, so that there is still a report."""
    try:
        yield
    except Exception as error:
        traceback.print_exc()
        errors.append(f"{clock(time.time())} {error!r}")


if __name__ == "__main__":
    code = 1
    try:
        with noting([]):
            code = main()
    finally:
        # Some threads never end. All other processes end with the namespace.
        sys.stdout.flush()
        os._exit(code)
