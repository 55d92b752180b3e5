"""The faults and the operator's changes, and the rounds in which they overlap."""

from __future__ import annotations

import itertools
import json
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP
from typing import Callable, Iterator

from application import HOOKS_PER_SECOND, Shop
from cluster import Cluster, Failed, Host, run, write_atomically
from databases import FIRST, Z4
from ledger import HOOKS, INVOICES, MAILS, ORDERS, OUTBOX, PACKS, PARCELS, PICKS, QUEUES, SQS, TICKS
from proxy import Proxy
from servers import until
from watch import Watch, say

#: `status` must name a fault within so many seconds. The slowest of its rules takes a minute.
NAMED_WITHIN = 75
#: What it says after the name of a host that it cannot reach.
ABSENT = "(?:: silent|: missing| is missing| is not responding)"
#: The steps that have work all the time.
STEPS = (SQS, OUTBOX, TICKS, ORDERS, PICKS, PACKS, PARCELS, HOOKS, INVOICES, MAILS)
#: Without these workers, this step stands still, and so do all after it.
FIRST_STEPS = {"Python": OUTBOX, "Go": PICKS, "TypeScript": PACKS, "Celery": MAILS}


@dataclass
class Fault:
    name: str
    begin: Callable[[], object]
    end: Callable[[], object] = lambda: None
    #: What `status` must say, as a regular expression. The fault lasts until it does.
    sign: str = ""
    #: The steps that cannot go on meanwhile, however well z4 works.
    stops: tuple[str, ...] = ()
    #: The host that it takes out. That stops nothing, unless another one is out too.
    host: str = ""
    seconds: float = 20
    #: Whether it is routine work, during which no handler may run twice.
    is_graceful: bool = False
    #: Whether it restarts hosts in turn, so that `status` may find any of them absent.
    restarts_hosts: bool = False

    began_at: float = 0
    ended_at: float = 0
    named_after: float | None = None

    def play(self, watch: Watch, delay: float) -> None:
        time.sleep(delay)
        say(f"begins: {self.name} {self.host}")
        self.began_at = time.time()
        self.begin()
        time.sleep(self.seconds)
        while self.sign and time.time() < self.began_at + NAMED_WITHIN:
            self.named_after = watch.first_mention(self.sign, self.began_at)
            if self.named_after is not None:
                break
            time.sleep(0.5)
        self.end()
        self.ended_at = time.time()
        say(f"ends:   {self.name} {self.host}")


def rounds(shop: Shop, random: Random) -> Iterator[list[Fault]]:
    """Yields the faults that happen together. After the first round, the oldest host is never killed again."""
    cluster = shop.cluster
    proxies = [cluster.proxy] if cluster.proxy else []
    kinds = [killed, frozen, cut_off, hanging_disk, full_disk]
    host_faults = itertools.chain.from_iterable(random.sample(kinds, len(kinds)) for _ in itertools.count())
    languages = itertools.cycle(random.sample(list(shop.workers), len(shop.workers)))

    def host_fault(but: str = "") -> Fault:
        kind = next(host_faults)
        hosts = cluster.hosts[1:] if kind is killed else cluster.hosts
        return kind(random.choice([host for host in hosts if host.name != but]))

    yield [power_cut(cluster.hosts), postgres_down(shop), killed_workers(shop)]
    for turn in itertools.count():
        yield [deployed_workers(shop), rolling_restart(cluster), *map(reloaded, proxies), partner_throttles(shop)]
        yield [host_fault(), split(cluster, turn), frozen_workers(shop, next(languages))]
        yield [replaced(cluster), partner_down(shop), killed_workers(shop)]
        yield [host_fault(), new_secret(cluster), no_backups(cluster)]
        first = host_fault()
        yield [first, host_fault(but=first.host), killed_workers(shop)]
        yield [power_cut(cluster.hosts[1:]), merge(cluster, turn), postgres_down(shop)]
        yield [host_fault(), deployed_workers(shop), *map(crashed, proxies), partner_throttles(shop)]


def upgrade_rounds(shop: Shop, previous: Path) -> Iterator[list[Fault]]:
    """Upgrades the hosts from the `previous` server, goes back, and upgrades them permanently."""
    cluster = shop.cluster
    for name, program in [("upgraded", Z4), ("rolled back", previous), ("upgraded", Z4)]:
        change = partial(install, cluster, program)
        yield [Fault(f"the hosts are {name}", change, seconds=0, is_graceful=True, restarts_hosts=True)]
    finish = Fault("the upgrade is finished", partial(cluster.z4t, "upgrade finish --yes"), is_graceful=True)
    yield [finish, partner_throttles(shop)]
    yield [killed(cluster.hosts[1]), split(cluster, 0), killed_workers(shop)]


def install(cluster: Cluster, program: Path) -> None:
    for host in cluster.hosts:
        cluster.z4t(f"host can-stop {host.name} --wait 60s")
        host.install(program)
        host.restart()


def killed(host: Host) -> Fault:
    return Fault("a host is killed", host.kill, host.start, host.name + ABSENT, host=host.name)


def frozen(host: Host) -> Fault:
    send = host.server.process.send_signal
    return Fault("a host is frozen", lambda: send(SIGSTOP), lambda: send(SIGCONT), host.name + ABSENT, host=host.name)


def cut_off(host: Host) -> Fault:
    """The host still reaches clients, PostgreSQL and the receiver of webhooks."""
    table = f"table ip {host.name}"
    rules = f"tcp dport {host.peer_port} drop; meta skgid {host.group} tcp dport 7000-8999 drop;"
    return Fault(
        "a host is cut off from the others",
        lambda: run("nft", f"{table} {{ chain out {{ type filter hook output priority 0; {rules} }}; }}"),
        lambda: run("nft", f"delete {table}"),
        host.name + ABSENT,
        host=host.name,
    )


def hanging_disk(host: Host) -> Fault:
    delay = host.folder / "slow.fsync"
    sign = f"{host.name} is impaired"
    return Fault("a disk hangs", lambda: run("truncate", "-s1M", delay), delay.unlink, sign, host=host.name)


def full_disk(host: Host) -> Fault:
    ballast = host.disk / "ballast"

    def fill() -> None:
        run("sh", "-c", 'fallocate -l 1G "$0" || test -e "$0"', ballast)

    return Fault("a disk is full", fill, ballast.unlink, "full disk|disk.* full", host=host.name)


def power_cut(hosts: list[Host]) -> Fault:
    def begin() -> None:
        for host in hosts:
            host.server.process.send_signal(SIGSTOP)
        for host in hosts:
            host.cut_power()

    def end() -> None:
        for host in hosts:
            host.start()

    sign = "no leader|no majority" if len(hosts) == 2 else "^error"
    return Fault(f"{len(hosts)} hosts lose power", begin, end, sign, STEPS, seconds=12)


def replaced(cluster: Cluster) -> Fault:
    old = cluster.hosts[1]
    return Fault(
        "a host dies and is replaced", old.kill, lambda: cluster.replace(old), old.name + ABSENT, host=old.name
    )


def rolling_restart(cluster: Cluster) -> Fault:
    def restart() -> None:
        for host in cluster.hosts[1:]:
            host.restart()

    return Fault("two hosts restart in turn", restart, seconds=0, is_graceful=True, restarts_hosts=True)


def reloaded(proxy: Proxy) -> Fault:
    return Fault("the proxy is reloaded", proxy.reload, seconds=6, is_graceful=True)


def crashed(proxy: Proxy) -> Fault:
    # That is longer than a lease.
    return Fault("the proxy crashes", proxy.kill, proxy.start, stops=STEPS, seconds=12)


def _reshape(cluster: Cluster, name: str, command: str, when_done: str) -> Fault:
    """Repeats a command while the cluster is unavailable, as an operator would."""

    def is_accepted() -> bool:
        try:
            cluster.z4t(f"{command} --no-wait")
        except Failed as error:
            say(f"{command}: {error}")
            time.sleep(1)
            return when_done in str(error)
        return True

    return Fault(name, lambda: until(is_accepted, command, 120), seconds=0)


def split(cluster: Cluster, turn: int) -> Fault:
    busy = cluster.z4t(f"queue get {QUEUES[turn % len(QUEUES)]} -o json")
    command = f"shard split {json.loads(busy)['shard']} --name half-{turn}"
    return _reshape(cluster, "a shard is split", command, "SHARD_EXISTS")


def merge(cluster: Cluster, turn: int) -> Fault:
    return _reshape(cluster, "a shard is deleted", f"shard delete half-{turn} --yes", "SHARD_NOT_FOUND")


def new_secret(cluster: Cluster) -> Fault:
    def rotate() -> None:
        old, new = cluster.secret.read_text(), run(Z4, "secret", "new")
        for secrets in ([old, new], [new, old], [new]):
            write_atomically(cluster.secret, "\n".join(secrets))
            write_atomically(cluster.ca, cluster.z4t("ca"))
            # Clients promise to notice a new file within five seconds, and do not say when they have.
            time.sleep(6)

    return Fault("the secret is changed", rotate, seconds=0)


def no_backups(cluster: Cluster) -> Fault:
    place = cluster.backups
    return Fault(
        "backups cannot be written",
        lambda: run("mount", "-o", "bind,ro", place, place),
        lambda: run("umount", "--lazy", place),
        "backup.*Read-only",
    )


def postgres_down(shop: Shop) -> Fault:
    postgres = shop.outbox.postgres
    sign = "cannot use the outbox"
    return Fault("PostgreSQL crashes", lambda: postgres.crash(FIRST), lambda: postgres.start(FIRST), sign, (OUTBOX,))


def partner_down(shop: Shop) -> Fault:
    def switch() -> None:
        shop.partner.is_down = not shop.partner.is_down

    return Fault("the receiver of webhooks fails", switch, switch, f"{HOOKS}: .*fail", (HOOKS,), seconds=10)


def partner_throttles(shop: Shop) -> Fault:
    def limit(requests_per_second: int) -> Callable[[], None]:
        return lambda: setattr(shop.partner, "requests_per_second", requests_per_second)

    return Fault("the receiver of webhooks lowers its rate limit", limit(2), limit(HOOKS_PER_SECOND), is_graceful=True)


def deployed_workers(shop: Shop) -> Fault:
    def deploy() -> None:
        for _, worker in shop.workers.values():
            worker.deploy()

    return Fault("a worker of each kind is deployed", deploy, seconds=0, is_graceful=True)


def frozen_workers(shop: Shop, kind: str) -> Fault:
    def send(signal: int) -> None:
        for worker in shop.workers[kind]:
            worker.signal(signal)

    stops = STEPS[STEPS.index(FIRST_STEPS[kind]) :]
    queue = ORDERS if kind == "Python" else stops[0]
    return Fault(f"all workers in {kind} are frozen", lambda: send(SIGSTOP), lambda: send(SIGCONT), f"{queue}: ", stops)


def killed_workers(shop: Shop) -> Fault:
    def restart() -> None:
        for _, worker in shop.workers.values():
            worker.signal(SIGKILL)
            worker.process.wait()
            worker.start()

    return Fault("a worker of each kind is killed", restart, seconds=0)
