"""Measures the dashboard of a large host, and what open tabs cost its pushes. Prints tables in Markdown.

    cargo build --release
    Z4_BINARY=target/release/z4 python crates/doors/dashboard/tests/browser/scale.py [--queues 10000] [--tasks 10000000]

Two servers run side by side. Both have the same schedules, keys, groups and dead tasks. One has ten queues. The other
has many, and half of its tasks are in the queue that the pages show. The tasks are due over a month.

* Each page is loaded from both in turns: in Chromium until the event `load`, and as bare HTML. The goal is that the
  large server takes at most twice as long.
* Then tasks are pushed into that queue as fast as possible, in turns with and without open tabs. The tabs ask as
  `z4.js` does, but they are plain HTTP clients, because browsers run on other machines. The goal is at most 5 %.

The exit code is 1 if a goal is missed. This needs Linux, because it reads CPU times from /proc.
"""

from __future__ import annotations

import argparse
import http.client
import os
import re
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import mean, median, stdev

sys.path.append(str(Path(__file__).resolve().parents[5] / "clients/python/tests"))

from clusters import MONTH, WITHIN, Cluster, batch
from playwright.sync_api import sync_playwright
from servers import until
from visitors import CRATE, chromium, link, request
from z4 import NewTask

QUEUE = "orders"
FEW_QUEUES, FEW_TASKS = 10, 10_000
BATCH_MAX = 5_000
THREADS = 4
REFRESH = int(re.findall(r"REFRESH_MS = (\d+)", (CRATE / "assets/z4.js").read_text())[0]) / 1_000
"""The seconds between an answer and the next request of a tab."""
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"[{time.monotonic() - BEGAN:4.0f} s] {text}", file=sys.stderr, flush=True)


def furnish(cluster: Cluster) -> dict[str, str]:
    """Adds what both servers have. Returns the pages by name."""
    client = cluster.client
    for error in range(5):
        cluster.dead(QUEUE, f"error {error}", 20)
    client.push_many(QUEUE, [NewTask("x", group=f"tenant-{at % 20}", delay=7_200) for at in range(100)])
    id = client.push(QUEUE, {"item": "lamp"}, key="order-4711", delay=MONTH / 2)
    for at in range(10):
        client.create_schedule(QUEUE, f"daily-{at}", f"0 {at} * * *")
        cluster.z4t("set", f"config/{at}", "x")
    return {
        "overview": "",
        "queues": "queues",
        "queue": link("queue", name=QUEUE),
        "queue, by day": link("queue", name=QUEUE, future="day", past="day"),
        **{name: link(name, name=QUEUE) for name in ("failures", "groups", "consumers", "settings")},
        "tasks of a queue": link("tasks", queue=QUEUE),
        "dead tasks of a queue": link("tasks", queue=QUEUE, state="dead"),
        "scheduled tasks of all queues": link("tasks", state="scheduled"),
        "dead tasks of all queues": link("tasks", state="dead"),
        "running tasks of all queues": link("tasks", state="leased"),
        "task": link("task", id=id),
        "search for a key": link("search", q="order-4711"),
        "search for a queue": link("search", q="other/"),
        "schedules": "schedules",
        "schedule": link("schedule", queue=QUEUE, name="daily-1"),
        "keys": link("keys", prefix="config/"),
        "key": link("key", key="config/1"),
        **{name: name for name in ("sql", "cluster", "audit")},
        "purge": link("purge-queue", queue=QUEUE),
    }


def fill(cluster: Cluster, queues: int, tasks: int, seconds: float) -> None:
    """Pushes the tasks, but stops after `seconds`."""
    each = min(BATCH_MAX, max(1, tasks // 2 // (queues - 1)))
    rest, end = tasks - each * (queues - 1), time.monotonic() + seconds

    def others(thread: int) -> None:
        some = batch(each)
        for at in range(thread, queues - 1, THREADS):
            if time.monotonic() < end:
                cluster.push(some, f"other/{at:05}")
            if at % 1_000 == 999:
                say(f"{at + 1:,} queues")

    def large(first: int) -> None:
        if time.monotonic() < end:
            last = min(rest, first + BATCH_MAX)
            cluster.push(batch(last - first, *(3_600 + MONTH * it / rest for it in (first, last))), QUEUE)
            if first % 500_000 == 0:
                say(f"{last:,} tasks in {QUEUE}")

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(others, range(THREADS)))
        list(pool.map(large, range(0, rest, BATCH_MAX)))


def size(cluster: Cluster) -> tuple[int, int]:
    """Returns how many queues and waiting tasks there are, when the dashboard knows of them all."""
    counts = [queue.waiting for queue in cluster.client.queues()]
    until(lambda: f"{len(counts):,} queues" in request(cluster.url)[1], "the survey")
    return len(counts), sum(counts)


def measure_pages(servers: list[tuple[Cluster, dict[str, str]]], rounds: int) -> bool:
    """Prints the median load times. Returns whether the goal is met."""
    print("\n| page | Chromium, small | large | ratio | bare HTML, small | large | ratio | slowest HTML |")
    print("|---|--:|--:|--:|--:|--:|--:|--:|")
    names, worst = list(servers[0][1]), 0.0
    times = {name: ([], [], [], []) for name in names}
    with sync_playwright() as playwright:
        context = chromium(playwright).new_context(timezone_id="UTC")
        tabs = [context.new_page() for _ in servers]
        # A round has all pages, so that a page is not asked for again at once. The first round fills the caches.
        for round in range(rounds + 1):
            say(f"pages, round {round} of {rounds}")
            for is_bare in (False, True):
                for name in names:
                    for at in (0, 1) if round % 2 else (1, 0):
                        url = servers[at][0].url + servers[at][1][name]
                        if is_bare:
                            ms = bare(url)
                        else:
                            assert tabs[at].goto(url).status == 200, url
                            ms = tabs[at].evaluate("performance.getEntriesByType('navigation')[0].loadEventStart")
                        times[name][2 * is_bare + at].extend([ms] if round else [])
    for name, measured in times.items():
        a, b, c, d = map(median, measured)
        worst = max(worst, b / a)
        cells = f"{a:.0f} ms | {b:.0f} ms | {b / a:.2f} | {c:.1f} ms | {d:.1f} ms | {d / c:.1f}"
        print(f"| {name} | {cells} | {max(measured[3]):.0f} ms |")
    print(f"\nThe worst ratio in Chromium is {worst:.2f}; the goal is 2.", flush=True)
    return worst <= 2


def bare(url: str) -> float:
    """Returns the milliseconds until the HTML has arrived. A search may answer with a redirection."""
    began = time.perf_counter()
    assert request(url)[0] in (200, 303), url
    return (time.perf_counter() - began) * 1_000


@contextmanager
def open_tabs(cluster: Cluster, urls: list[str]) -> Iterator[None]:
    """Keeps a tab open on each URL. Their requests are spread evenly."""
    closed = threading.Event()

    def tab(at: int) -> None:
        with closing(http.client.HTTPConnection("127.0.0.1", cluster.hosts[0].metrics_port, timeout=WITHIN)) as host:
            pause = REFRESH * at / len(urls)
            while not closed.wait(pause):
                host.request("GET", "/" + urls[at])
                response = host.getresponse()
                assert response.read() and response.status == 200, (urls[at], response.status)
                pause = REFRESH

    with ThreadPoolExecutor(max(1, len(urls))) as pool:
        tabs = pool.map(tab, range(len(urls)))
        try:
            yield
        finally:
            closed.set()
        list(tabs)


def cpu(cluster: Cluster) -> float:
    """Returns the CPU seconds that the server has used."""
    user, system = Path(f"/proc/{cluster.hosts[0].process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def push_for(cluster: Cluster, seconds: float, size: int) -> tuple[float, float]:
    """Returns the tasks per second, and the server's CPU microseconds per task."""
    began, used = time.monotonic(), cpu(cluster)

    def push(_: int) -> int:
        tasks, count = batch(size, 2 * MONTH, 2 * MONTH), 0
        while time.monotonic() < began + seconds:
            cluster.push(tasks, QUEUE)
            count += size
        return count

    with ThreadPoolExecutor(THREADS) as pool:
        count = sum(pool.map(push, range(THREADS)))
    return count / (time.monotonic() - began), (cpu(cluster) - used) / count * 1e6


def measure_tabs(cluster: Cluster, pages: dict[str, str], options: argparse.Namespace) -> bool:
    """Prints what open tabs cost. Returns whether the goal is met."""
    live = {name: url for name, url in pages.items() if " data-live" in request(cluster.url + url)[1]}
    urls = [list(live.values())[at % len(live)] for at in range(options.tabs)]
    print(f"\n{options.tabs} tabs show these pages: {'; '.join(list(live)[: options.tabs])}.")

    idle = []
    for shown in ([], urls):
        with open_tabs(cluster, shown):
            used = cpu(cluster)
            time.sleep(3 * REFRESH)  # This waits for nothing: it is the period over which CPU time is measured.
            idle.append((cpu(cluster) - used) / (3 * REFRESH) * 100)
    print(f"Without pushes, the server uses {idle[0]:.1f} % of a core, and {idle[1]:.1f} % with the tabs.", flush=True)

    runs = ([], [])
    push_for(cluster, REFRESH, options.batch)
    for round in range(options.push_rounds):
        for has_tabs in (False, True) if round % 2 else (True, False):
            with open_tabs(cluster, urls if has_tabs else []):
                runs[has_tabs].append(push_for(cluster, options.seconds, options.batch))
        say(f"pushes, round {round + 1}: {runs[0][-1][0]:,.0f}/s without tabs, {runs[1][-1][0]:,.0f}/s with them")

    print(
        f"\n| batches of {options.batch} | without tabs | with tabs | change | standard error |\n|---|--:|--:|--:|--:|"
    )
    changes = []
    for at, name in enumerate(["tasks per second", "server's CPU per task, µs"]):
        without, with_tabs = ([run[at] for run in some] for some in runs)
        changes.append((mean(with_tabs) / mean(without) - 1) * 100)
        error = stdev(b - a for a, b in zip(without, with_tabs)) / len(without) ** 0.5 / mean(without) * 100
        print(f"| {name} | {mean(without):,.2f} | {mean(with_tabs):,.2f} | {changes[-1]:+.1f} % | {error:.1f} % |")
    print("\nThe goal is to lose at most 5 % of the tasks per second.")
    return changes[0] >= -5


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default, what in [
        ("queues", 10_000, "queues of the large server"),
        ("tasks", 10_000_000, "tasks of the large server"),
        ("fill-seconds", 270, "after this time, go on with the tasks that there are"),
        ("page-rounds", 7, "how often each page is loaded; 0 leaves this out"),
        ("tabs", 20, "open tabs"),
        ("push-rounds", 10, "pairs of runs with and without tabs, at least 2; 0 leaves this out"),
        ("seconds", 6, "the length of such a run"),
        ("batch", 100, "tasks in each push"),
    ]:
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{what} (default: {default})")
    parser.add_argument("--data", type=Path, help="where to put the servers' folders")
    options = parser.parse_args()
    # So that `timeout` leaves no servers behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with ExitStack() as stack:
        servers = []
        for name, queues, tasks in [("small", FEW_QUEUES, FEW_TASKS), ("large", options.queues, options.tasks)]:
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.data))
            cluster = stack.enter_context(Cluster(Path(folder)))
            say(f"filling the {name} server, {cluster.url}")
            servers.append((cluster, furnish(cluster)))
            fill(cluster, queues, tasks, options.fill_seconds)
            has = size(cluster)
            cut = "" if has[1] >= tasks else " That is LESS THAN WANTED: raise --fill-seconds."
            print(f"The {name} server has {has[0]:,} queues and {has[1]:,} tasks.{cut}", flush=True)
        pages = not options.page_rounds or measure_pages(servers, options.page_rounds)
        tabs = not options.push_rounds or measure_tabs(*servers[1], options)
    return 0 if pages and tabs else 1


if __name__ == "__main__":
    sys.exit(main())
