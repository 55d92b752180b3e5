"""Signatures, roles and quotas, and what happens to access keys when the cluster secret changes."""

import json
import re
import ssl
import subprocess
from contextlib import ExitStack, closing, suppress
from datetime import datetime, timedelta, timezone
from functools import partial
from http.client import HTTPSConnection
from typing import Callable
from urllib.parse import parse_qsl, urlencode

import model
import pytest
import urllib3
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError, SSLError
from sdk import FORM, JSON, REGION, Z4, Queue, connect, refused, string
from secured import Secured, read_keys
from servers import Server, until


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with Secured(tmp_path_factory.mktemp("z4")) as shared:
        yield shared


@pytest.fixture
def sqs(host, protocol):
    return host.connect(protocol=protocol)


@pytest.fixture
def shift_clock(monkeypatch):
    """Makes botocore sign with a clock that is some minutes ahead."""

    def shift(minutes):
        then = datetime.now(timezone.utc) + timedelta(minutes=minutes)
        monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: then)

    return shift


def outcome(call: Callable[[], object]) -> str:
    try:
        call()
    except ClientError as error:
        return error.response["Error"]["Code"]
    except (SSLError, subprocess.CalledProcessError) as error:
        return str(error)
    return "ok"


def signed_headers(host: Secured, method: str, url: str, body: str, target: str) -> dict[str, str]:
    """Signs a request like a client that leaves out the content type."""
    request = AWSRequest(method, url, {"X-Amz-Target": f"AmazonSQS.{target}"}, body)
    SigV4Auth(Credentials(*host.keys), "sqs", REGION).add_auth(request)
    return dict(request.headers)


def status(host: Secured, method: str, url: str, body: str, headers: dict[str, str]) -> int:
    with urllib3.PoolManager(ca_certs=host.ca) as pool:
        return pool.request(method, url, body=body, headers=headers).status


def new_secret() -> str:
    return subprocess.check_output([Z4, "secret", "new"], text=True)


def test_a_large_signed_message(queue):
    queue.send("x" * 1_000_000)
    assert len(queue.one()["Body"]) == 1_000_000


def test_wrong_keys_and_plain_http(host, protocol):
    with refused("SignatureDoesNotMatch"):
        host.connect(host.keys._replace(secret="wrong"), protocol).list_queues()
    with refused("InvalidClientTokenId"):
        host.connect(host.keys._replace(id="unknown"), protocol).list_queues()
    with refused("InvalidSecurity"):
        model.watch(connect(host.endpoint.replace("https", "http"), protocol, host.keys)).list_queues()


@pytest.mark.parametrize("part", ["body", "header", "query"])
def test_a_changed_request_is_refused(sqs, queue, part):
    def tamper(request, **_):
        if part == "body":
            body = request.body if isinstance(request.body, bytes) else request.body.encode()
            request.body = body.replace(b"hello", b"jello")
        elif part == "header":
            request.headers["Content-Type"] += b"; a=b"
        else:
            request.url += "?DelaySeconds=1"

    sqs.meta.events.register("before-send.sqs.SendMessage", tamper)
    with refused("SignatureDoesNotMatch"):
        queue.send()
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize("smuggled", ["PurgeQueue", "SendMessage&MessageBody=forged"])
def test_signed_json_cannot_be_read_as_a_form(host, smuggled):
    queue = Queue.create(host.connect())
    text = f"&Action={smuggled}&QueueUrl={queue.name}&"
    body = json.dumps({"QueueUrl": queue.url, "MessageBody": text})
    headers = signed_headers(host, "POST", host.endpoint, body, "SendMessage")
    assert status(host, "POST", host.endpoint, body, headers | JSON) == 200
    for content_type in (FORM, {}):
        assert status(host, "POST", host.endpoint, body, headers | content_type) >= 400
    assert [message["Body"] for message in queue.receive()] == [text]


def test_a_signed_query_cannot_be_read_as_json(host):
    queue = Queue.create(host.connect())
    url = f"{queue.url}?Action=ReceiveMessage&VisibilityTimeout=0"
    headers = signed_headers(host, "POST", url, "", "ReceiveMessage")
    queue.send()
    assert status(host, "POST", url, "", headers | FORM) == 200
    assert status(host, "POST", url, "", headers | JSON) >= 400
    assert queue.counts() == (1, 0, 0)


def test_the_order_of_a_signed_query_cannot_choose_the_action(host):
    queue = Queue.create(host.connect())
    queue.send()
    headers = signed_headers(host, "POST", f"{queue.url}?Action=PurgeQueue&Action=ListQueueTags", "", "ListQueueTags")
    assert status(host, "POST", f"{queue.url}?Action=ListQueueTags&Action=PurgeQueue", "", headers | FORM) >= 400
    assert queue.counts() == (1, 0, 0)


def test_an_expired_url_cannot_be_revived_by_moving_its_signature(host, shift_clock):
    sqs = host.connect(protocol="query")
    for minutes, expected in [(0, 200), (-5, 403)]:
        shift_clock(minutes)
        base, query = sqs.generate_presigned_url("list_queues", ExpiresIn=60, HttpMethod="GET").split("?")
        fields = dict(parse_qsl(query))
        parts = ", ".join(f"{name}={fields[f'X-Amz-{name}']}" for name in ("Credential", "SignedHeaders", "Signature"))
        headers = {"Authorization": f"AWS4-HMAC-SHA256 {parts}", "X-Amz-Date": fields["X-Amz-Date"]}
        assert status(host, "GET", f"{base}?{urlencode(fields)}", "", headers) == expected


def test_signatures_work_under_a_path_prefix(host, protocol):
    queue = Queue.create(connect(f"{host.endpoint}/aws/sqs", protocol, host.keys, host.ca))
    queue.send()
    assert queue.receive()


@pytest.mark.parametrize("sign", [-1, 1])
def test_a_clock_may_be_15_minutes_off(sqs, shift_clock, sign):
    shift_clock(14 * sign)
    sqs.list_queues()
    shift_clock(16 * sign)
    with refused("SignatureDoesNotMatch"):
        sqs.list_queues()


def test_presigned_urls(host, shift_clock):
    queue = Queue.create(host.connect(protocol="query"))
    fields = {"QueueUrl": queue.url, "MessageBody": "hello +/~*ä="}
    presign = partial(queue.sqs.generate_presigned_url, "send_message", fields, HttpMethod="GET")
    shift_clock(-30)
    good, expired = presign(ExpiresIn=3600), presign(ExpiresIn=60)
    shift_clock(0)
    urls = [good, expired, good.replace("hello", "jello"), expired.replace("Expires=60", "Expires=3600")]
    with urllib3.PoolManager(ca_certs=host.ca) as pool:
        assert [pool.request("GET", url).status for url in urls] == [200, 403, 403, 403]
    assert [message["Body"] for message in queue.receive()] == [fields["MessageBody"]]


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_curl_signs(host, version):
    queue = Queue.create(host.connect())

    def curl(*options):
        send = ["-d", "Action=SendMessage&MessageBody=a", queue.url]
        return subprocess.check_output(["curl", "-sS", version, "--cacert", host.ca, *send, *options], text=True)

    signed = ["--user", ":".join(host.keys), "--aws-sigv4"]
    assert "<MessageId>" in curl(*signed, "aws:amz:moon-1:sqs", "-H", "X-Note: two  spaces")
    assert "<Code>SignatureDoesNotMatch<" in curl(*signed, "aws:amz:moon-1:s3")
    assert "<Code>MissingAuthenticationToken<" in curl()
    assert queue.counts() == (1, 0, 0)


@pytest.mark.parametrize(
    ("role", "allowed"), [("producer", {"send"}), ("consumer", {"receive", "hide", "delete"}), ("viewer", set())]
)
def test_roles(host, protocol, sqs, queue, role, allowed):
    other = Queue.create(sqs, RedrivePolicy=queue.as_target())
    queue.send()
    got = queue.one()
    user = host.connect(host.new_keys(host.new_user(role, queue.name)), protocol)
    own = Queue(user, queue.name)
    assert user.list_queues()["QueueUrls"] == [user.get_queue_url(QueueName=own.name)["QueueUrl"]]
    assert own.counts() == (0, 1, 0)

    calls = {
        "send": own.send,
        "receive": own.receive,
        "hide": lambda: own.hide(got, 100),
        "delete": lambda: own.delete(got),
        "set": lambda: own.set(DelaySeconds=1),
        "tag": lambda: own.tag_queue(Tags={"a": "b"}),
        "move": own.start_move,
        "purge": own.purge_queue,
        "delete queue": own.delete_queue,
        "create": lambda: Queue.create(user),
        **{f"{name} elsewhere": getattr(Queue(user, other.name), name) for name in ("send", "receive", "attributes")},
        "find out what exists": Queue(user, "missing").send,
    }
    expected = {name: "ok" if name in allowed else "AccessDenied" for name in calls}
    assert {name: outcome(call) for name, call in calls.items()} == expected


def test_dead_letters_are_no_way_into_a_foreign_queue(host):
    foreign = Queue.create(host.connect())
    user = host.connect(host.new_keys(host.new_user("admin", "own")))
    own = Queue.create(user, "own")
    with refused("AccessDenied"):
        own.set(RedrivePolicy=foreign.as_target())
    foreign.set(RedrivePolicy=own.as_target())
    with refused("AccessDenied"):
        own.start_move(DestinationArn=foreign.arn)


def test_the_keys_of_a_user_have_one_share_for_unverified_requests(host):
    user = host.new_user("viewer")
    announced, sent = 15 << 20, 14 << 20
    context = ssl.create_default_context(cafile=host.ca)
    with ExitStack() as stack:
        for keys in [host.new_keys(user) for _ in range(2)]:
            request = AWSRequest("POST", host.endpoint, {"X-Amz-Target": "AmazonSQS.ListQueues"}, "{}")
            SigV4Auth(Credentials(*keys), "sqs", REGION).add_auth(request)
            connection = stack.enter_context(closing(HTTPSConnection(host.servers[0].address, context=context)))
            with suppress(OSError):
                connection.request("POST", "/", bytes(sent), {**request.headers, "Content-Length": str(announced)})

        with urllib3.PoolManager(ca_certs=host.ca) as http:
            url = f"https://127.0.0.1:{host.servers[0].metrics_port}/metrics"
            metrics = http.request("GET", url, headers={"Authorization": f"Bearer {host.keys[1]}"})
        pool = dict(re.findall(r'z4_pool_(\w+)\{pool="request_bytes"\} (\d+)', metrics.data.decode()))
        assert int(pool["used"]) <= int(pool["size"]) * 2 // 3


def test_a_quota(host):
    name = Queue.create(host.connect()).name
    user = host.new_user("producer", name)
    host.z4t("user", "quota", user, "--pushes-per-second", "1")
    queue = Queue(host.connect(host.new_keys(user)), name)
    until(lambda: outcome(queue.send) == "RequestThrottled", "a refusal")


@pytest.mark.parametrize("end", ["revoked", "expired", "removed"])
def test_a_key_ends_also_on_an_open_connection(host, end):
    user = host.new_user("viewer")
    sqs = host.connect(host.new_keys(user, "--expires", "1s" if end == "expired" else "1h"))
    assert outcome(sqs.list_queues) == "ok" or end == "expired"
    if end == "revoked":
        users = map(json.loads, host.z4t("user", "list", "-o", "json").splitlines())
        [token] = next(each["tokens"] for each in users if each["name"] == user)
        host.z4t("user", "token", user, "--revoke", token["id"])
    elif end == "removed":
        host.z4t("user", "remove", user, "--yes")
    until(lambda: outcome(sqs.list_queues) == "InvalidClientTokenId", "a refusal")


def test_the_audit_trail_names_the_user(host):
    user = host.new_user("admin")
    keys = host.new_keys(user)
    queue = Queue.create(host.connect(keys))
    queue.purge_queue()
    queue.delete_queue()
    trail = host.z4t("audit")
    for verb in ("set", "purge", "delete"):
        assert any(all(word in line for word in (user, verb, queue.name)) for line in trail.splitlines()), trail
    assert keys.secret not in trail + host.z4t("user", "list", "-o", "json")


def key_warnings(host: Secured) -> list[str]:
    return [text for text in json.loads(host.z4t("status", "-o", "json"))["warnings"] if "crypt" in text]


def test_keys_survive_a_new_cluster_secret(tmp_path):
    with Secured(tmp_path) as host:
        old, new = host.secret.read_text(), new_secret()
        host.secret.write_text(new + old)
        # z4t derives the CA from the secret. A client with only the new one notices when the host has changed.
        only_new = tmp_path / "new"
        only_new.touch(0o600)
        only_new.write_text(new)
        ca = [Z4.with_name("z4t"), "-t", host.servers[0].address, "--secret-file", only_new, "ca"]
        until(lambda: outcome(lambda: host.ca.write_bytes(subprocess.check_output(ca))) == "ok", "the new CA")
        until(lambda: outcome(host.connect().list_queues) == "ok", "the new certificate")
        until(lambda: not key_warnings(host), "keys that are sealed with the new secret")

        host.secret.write_text(new)
        host.kill()
        host.restart()
        until(lambda: outcome(host.connect().list_queues) == "ok", "the key to work")


@pytest.mark.parametrize("has_same_secret", [True, False])
def test_a_restore_needs_the_old_secret_for_the_keys(tmp_path, has_same_secret):
    with Secured(tmp_path) as host:
        queue = Queue.create(host.connect(), MaximumMessageSize=2000)
        sent = queue.send(MessageAttributes={"size": string("7", "Number")})
        attributes = queue.attributes()
        host.z4t("backup", "create", str(tmp_path / "saved"))
        host.kill()
        files = [file for file in tmp_path.rglob("*") if file.is_file()]
        assert not [file for file in files if host.keys.secret.encode() in file.read_bytes()]

        old = host.secret.read_text()
        new = old if has_same_secret else new_secret()
        host.secret.write_text(new)
        empty = {name: str(tmp_path / name) for name in ("Z4_DB_DATA_DIR", "Z4_PEER_DATA_DIR")}
        host.settings = [{**empty, "Z4_AWAIT_RESTORE": "true"}]
        host.restart()
        host.z4t("restore", str(tmp_path / "saved"), "--yes")
        host.z4t("restore", "--release")
        host.save_ca()
        queue = Queue(host.connect(), queue.name)

        if not has_same_secret:
            until(lambda: key_warnings(host), "a warning")
            with refused("InvalidClientTokenId"):
                queue.attributes()
            host.secret.write_text(new + old)
        until(lambda: outcome(queue.attributes) == "ok" and not key_warnings(host), "the key to work")
        assert queue.attributes() == attributes
        got = queue.one()
        assert all(got[field] == sent[field] for field in ("MessageId", "MD5OfMessageAttributes"))


def test_own_certificates_with_a_sealing_secret(request, tmp_path):
    def run(program, line):
        return subprocess.check_output([program, *line.split()], cwd=tmp_path, text=True)

    new = "req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    run("openssl", f"{new} -subj /CN=ca -addext basicConstraints=CA:TRUE -keyout ca.key -out ca")
    run("openssl", f"{new} -subj /CN=a -addext subjectAltName=IP:127.0.0.1 -CA ca -CAkey ca.key -keyout key -out cert")
    (tmp_path / "seal").touch(0o600)
    (tmp_path / "seal").write_text(new_secret())
    files = {"Z4_TLS_CERT": "../cert", "Z4_TLS_KEY": "../key", "Z4_TLS_CA": "../ca"}
    server = Server(Z4, tmp_path / "a", "a", Z4_TLS_PEER_NAMES="127.0.0.1", Z4_SEALING_SECRET_FILE="../seal", **files)
    request.addfinalizer(server.kill)

    def z4t(line):
        return run(Z4.with_name("z4t"), f"-t {server.address} --cert-file cert --key-file key --ca-file ca {line}")

    z4t("user create ann --role admin")
    # A new cluster has no access keys until it has raised its version.
    printed = []
    until(lambda: outcome(lambda: printed.append(z4t("user token ann --access-key"))) == "ok", "an access key")
    connect(f"https://{server.address}", keys=read_keys(printed[0]), ca=tmp_path / "ca").list_queues()
