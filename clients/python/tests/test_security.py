"""Clients of a secured server. Users are made with the program `z4t`, which must be next to `z4`."""

import asyncio
import contextlib
import gc
import hashlib
import re
import socket
import ssl
import subprocess
import threading
import urllib.request
import weakref
from pathlib import Path
from typing import Iterator, List

import pytest
from servers import WITHIN, Server, until

import z4
from z4 import AsyncClient, Client, DistributedDict, Task
from z4._streams import Stream

OTHER_CA = "0" * 64


def output(*command: object) -> str:
    """Runs a program, and returns what it prints."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=WITHIN, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def replace(file: Path, text: str) -> None:
    """Replaces a file in one step."""
    new = file.with_suffix(".new")
    new.touch(0o600)
    new.write_text(text)
    new.rename(file)


def hashes(pem: str) -> List[str]:
    """Returns the hashes of some CAs."""
    cas = re.findall(r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----", pem)
    return [hashlib.sha256(ssl.PEM_cert_to_DER_cert(ca)).hexdigest() for ca in cas]


class Secured(Server):
    """A server with a cluster secret."""

    def __init__(self, program: Path, folder: Path, **more: str) -> None:
        self.program, self.secret_file = program, folder / "secret"
        replace(self.secret_file, output(program, "secret", "new"))
        super().__init__(program, folder / "a", "a", Z4_CLUSTER_SECRET_FILE=str(self.secret_file), **more)

    def z4t(self, *arguments: str) -> str:
        """Runs z4t as an admin. A server opens its ports before it is ready, which can take seconds under load."""
        options = ["-t", self.address, "--secret-file", self.secret_file, "--timeout", f"{WITHIN:.0f}s"]
        return output(self.program.with_name("z4t"), *options, *arguments)

    def token(self, name: str, role: str, *scope: str) -> str:
        """Creates a user, by default for the queues `mail/*`, and returns its token."""
        return self.z4t("user", "create", name, "--role", role, *(scope or ("--queues", "mail/*")))

    def url(self, name: str, role: str, *scope: str) -> str:
        """Creates a user, and returns its connection string."""
        return f"z4://{self.token(name, role, *scope)}@{self.address}?ca={hashes(self.z4t('ca'))[0]}"


@pytest.fixture(scope="module")
def secured(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    server = Secured(program, tmp_path_factory.mktemp("secured"))
    yield server
    server.kill()


def test_a_producer_and_a_consumer_need_no_other_role(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    producer, consumer = secured.url("shop", "producer"), secured.url("mailer", "consumer")
    monkeypatch.setenv("Z4_URL", producer)
    with Client() as client:
        id = client.push("mail/in", "private", key="k", group="acme")
        client.push_many("mail/in", ["fails", "comes back"])
        with pytest.raises(z4.Denied, match="`push` on queue"):
            client.push("other", "x")
        with pytest.raises(z4.Denied):
            client.get(id)
    with Client(secured.url("support", "viewer")) as client:
        assert (client.get(id).payload, client.get(id).payload_hidden) == (b"", True)

    with Client(consumer) as client:

        @client.consumer("mail/in", total=4)
        def work(task: Task) -> None:
            if task.text == "fails":
                raise z4.Reject("no")
            if task.text == "comes back" and task.deliveries == 1:
                raise z4.Release()

        assert client.run() == [z4.Counts(delivered=4, acked=2, failed=1, released=1)]

    async def main() -> None:
        async with AsyncClient() as pushing, AsyncClient(consumer) as working:
            await asyncio.gather(*(pushing.push("mail/async", "x") for _ in range(20)))

            @working.consumer("mail/async", total=20)
            async def work(_: Task) -> None:
                pass

            assert await working.run() == [z4.Counts(delivered=20, acked=20)]

    asyncio.run(main())


def test_a_dictionary_logs_in(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    url = secured.url("prices", "key-writer", "--keys", "/z4/dict/prices/")
    monkeypatch.setenv("Z4_URL", url)
    with DistributedDict(name="prices") as d:
        d.update(a=1, b=2)
        assert (d.setdefault("a", 3), d.pop("b"), d.copy()) == (1, 2, {"a": 1})
    with DistributedDict(url, name="other") as d, pytest.raises(z4.Denied, match="user prices has no role"):
        d["a"] = 1
    for token in ("", "z4token_wrong"):
        with DistributedDict(url, token=token) as d, pytest.raises(z4.Unauthenticated):
            d["a"] = 1


def test_a_wrong_login_or_ca_ends_calls_and_workers(secured: Secured, server: Server) -> None:
    url = secured.url("wrong", "viewer")
    cases = [
        (secured.address, z4.Unauthenticated, "TLS_REQUIRED"),
        (re.sub("//.*@", "//", url), z4.Unauthenticated, "has no token"),
        (re.sub("//.*@", "//z4token_wrong@", url), z4.Unauthenticated, "LOGIN_FAILED"),
        (url, z4.Denied, "user wrong has no role"),
        (url[:-64] + OTHER_CA, z4.Untrusted, "none of the CAs"),
        (url.partition("?")[0], z4.Untrusted, "another CA"),
        (url.replace(secured.address, server.address), z4.Untrusted, "does not speak TLS"),
        (f"z4://z4token_x@{server.address}", z4.Untrusted, "does not speak TLS"),
    ]

    async def nothing(_: Task) -> None:
        pass

    async def consume(url: str) -> None:
        async with AsyncClient(url) as client:
            client.consumer("mail/in")(nothing)
            await client.run()

    for given, kind, words in cases:
        # With this timeout, the test would not end if the client tried until its time is up.
        with Client(given, timeout=3600) as client:
            with pytest.raises(kind, match=words) as refused:
                client.push("mail/in", "x")
            assert "z4token_" not in str(refused.value)
            client.consumer("mail/in")(print)
            with pytest.raises(kind, match=words):
                client.run()
        with pytest.raises(kind, match=words):
            asyncio.run(consume(given))


def test_hosts_that_are_down_silent_or_foreign_give_way(secured: Secured, server: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        others = f"127.0.0.1:{down.getsockname()[1]},127.0.0.1:{silent.getsockname()[1]},{server.address}"
        url = secured.url("patient", "producer").replace("@", f"@{others},")

        async def main() -> None:
            async with AsyncClient(url, timeout=WITHIN) as client:
                pushing = asyncio.ensure_future(client.push("mail/patient", "x"))
                silent.setblocking(False)
                # If the client blocked the loop while it waits for the silent host, it would have left by now.
                connection, _ = await asyncio.get_running_loop().sock_accept(silent)
                with connection:
                    assert not pushing.done()
                    await pushing

        asyncio.run(main())


def test_a_worker_outlives_the_loss_of_another_right_but_not_of_its_user(secured: Secured) -> None:
    url = secured.url("leaver", "consumer")
    secured.z4t("user", "grant", "leaver", "--role", "viewer")
    begun, may_end = threading.Semaphore(0), threading.Semaphore(0)
    with Client(secured.url("feeder", "producer")) as pushing, Client(url) as client:

        @client.consumer("mail/leaver", concurrency=1, drain_timeout=3600)
        def work(_: Task) -> None:
            begun.release()
            may_end.acquire(timeout=WITHIN)

        running = client.start()
        for change in (("revoke", "leaver", "--role", "viewer"), ("remove", "leaver", "--yes")):
            pushing.push("mail/leaver", "x")
            assert begun.acquire(timeout=WITHIN)
            secured.z4t("user", *change)
            may_end.release()
        with pytest.raises(z4.Unauthenticated):
            running.wait()


def test_a_quota_slows_a_producer_down(secured: Secured) -> None:
    url = secured.url("greedy", "producer", "--queues", "quota")
    secured.z4t("user", "quota", "greedy", "--pushes-per-second", "20")
    with Client(url, timeout=WITHIN) as client:
        assert len([client.push_many("quota", ["x"] * 10) for _ in range(4)]) == 4
    secured.z4t("user", "quota", "greedy", "--tasks", "1")
    with Client(url, timeout=0.3) as client:

        def is_refused() -> bool:
            try:
                client.push("quota", "x")
            except z4.SlowDown as error:
                return error.reason == "QUOTA_EXCEEDED"
            except (z4.CheckFirst, z4.TryAgain):
                pass
            return False

        until(is_refused, "the quota")


class Tunnel:
    """Passes connections on to a server, at an address that no certificate names."""

    def __init__(self, server: Server) -> None:
        self._listener = socket.create_server(("127.0.0.2", 0))
        self._sockets: List[socket.socket] = []
        self.address = f"127.0.0.2:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, args=(server.port,), daemon=True).start()

    def cut(self) -> None:
        """Ends all connections, so that clients have to make new ones."""
        while self._sockets:
            with self._sockets.pop() as each, contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                pair = [self._listener.accept()[0], socket.create_connection(("127.0.0.1", port))]
                self._sockets += pair
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    @staticmethod
    def _copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for data in iter(lambda: source.recv(1 << 16), b""):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


def test_clients_outlive_the_replacement_of_the_secret(program: Path, tmp_path: Path) -> None:
    # The host announces an address where nobody listens, so that the clients stay in the tunnel.
    server = Secured(program, tmp_path, Z4_CLIENT_ADVERTISE_ADDR="127.0.0.1:1")
    old, new = server.secret_file.read_text(), output(program, "secret", "new")
    token, tunnel = server.token("both", "admin", "--queues", "mail/*"), Tunnel(server)

    def served() -> str:
        context = ssl._create_unverified_context()
        with urllib.request.urlopen(f"https://{server.address}/ca.pem", context=context, timeout=WITHIN) as answer:
            return str(answer.read().decode())

    def use(secrets: str) -> None:
        before = served()
        replace(server.secret_file, secrets)
        until(lambda: served() != before, "the host has read its secrets again")
        tunnel.cut()

    async def main(url: str) -> None:
        async with AsyncClient(url, timeout=WITHIN) as client:
            done: asyncio.Queue[str] = asyncio.Queue()

            @client.consumer("mail/in")
            async def work(task: Task) -> None:
                done.put_nowait(task.text)

            with Client(url, timeout=WITHIN) as pushing:
                async with client.start():
                    for step, secrets in enumerate(["", f"{old},{new}", f"{new},{old}", new]):
                        if secrets:
                            await asyncio.to_thread(use, secrets)
                        await asyncio.to_thread(pushing.push, "mail/in", str(step))
                        while await asyncio.wait_for(done.get(), WITHIN) != str(step):
                            pass

    try:
        use(f"{old},{new}")
        both = ",".join(hashes(served()))
        use(old)
        asyncio.run(main(f"z4://{token}@{tunnel.address}?ca={both}"))
    finally:
        server.kill()


def sign(folder: Path, name: str, ca: str = "", usage: str = "") -> None:
    """Writes NAME.pem and NAME.key: a certificate that `ca` has signed for `usage`, or a new CA."""
    new = ["req", "-x509", "-config", "/dev/null", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    files = ["-subj", f"/CN={name}", "-out", folder / f"{name}.pem", "-keyout", folder / f"{name}.key"]
    more: List[object] = ["-addext", "basicConstraints=critical,CA:TRUE"]
    if ca:
        more = ["-CA", folder / f"{ca}.pem", "-CAkey", folder / f"{ca}.key", "-addext", f"extendedKeyUsage={usage}"]
        more += ["-addext", "subjectAltName=IP:127.0.0.1"]
    output("openssl", *new, *files, *more)


def test_no_channel_goes_on_dialing_a_host_that_may_come_back_with_another_ca(tmp_path: Path) -> None:
    sign(tmp_path, "ca")
    with socket.socket() as down:
        down.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{down.getsockname()[1]}"
        with Client(address, ca_file=tmp_path / "ca.pem") as client:
            dialing = weakref.ref(client._cluster.channel(address, WITHIN).grpc)
            ended = threading.Event()
            # A quiet program may not collect its garbage for hours.
            gc.disable()
            try:
                stream = Stream(client._cluster, lambda *_: ended.set())
                assert ended.wait(WITHIN)
                call = weakref.ref(stream._call)
                stream.cancel()
                del stream
                until(lambda: dialing() is None and call() is None, "the end of the channel and its call")
            finally:
                gc.enable()


def test_own_certificates_are_checked_and_can_be_replaced(program: Path, tmp_path: Path) -> None:
    sign(tmp_path, "ca")
    sign(tmp_path, "other")
    sign(tmp_path, "host", "ca", "serverAuth")
    sign(tmp_path, "shop", "other", "clientAuth")
    ca, other = tmp_path / "ca.pem", tmp_path / "other.pem"
    own = {"Z4_TLS_CERT": tmp_path / "host.pem", "Z4_TLS_KEY": tmp_path / "host.key", "Z4_TLS_CA": ca}
    server = Secured(program, tmp_path, **{name: str(path) for name, path in own.items()})
    try:
        token = server.z4t("--ca-file", str(ca), "user", "create", "shop", "--role", "producer")
        url = f"z4://{token}@{server.address}?ca={hashes(ca.read_text())[0]}"
        with Client(url) as client:
            client.push("mail", "by the hash")
        tunnelled = url.replace(server.address, Tunnel(server).address)
        with Client(tunnelled) as client, pytest.raises(z4.Untrusted, match="not valid for this address"):
            client.push("mail", "x")

        with Client(server.address, token=token, ca_file=other) as client:
            with pytest.raises(z4.Untrusted, match="another CA"):
                client.push("mail", "x")
            replace(other, ca.read_text())
            client.push("mail", "by the file")

        files = {"ca_file": ca, "cert_file": tmp_path / "shop.pem", "key_file": tmp_path / "shop.key"}
        with Client(server.address, timeout=WITHIN, **files) as client:
            with pytest.raises(z4.Untrusted, match="refused the client's certificate"):
                client.push("mail", "x")
            sign(tmp_path, "shop", "ca", "clientAuth")
            client.push("mail", "by the certificate")
    finally:
        server.kill()
