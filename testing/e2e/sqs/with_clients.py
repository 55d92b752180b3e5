"""Programs for SQS, unchanged. They get the endpoint of a secured host, its CA, and an access key."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest
from sdk import REGION, Queue, connect
from secured import Secured
from servers import until

PROGRAMS = Path(__file__).with_name("programs")


@pytest.fixture
def host(tmp_path_factory, tmp_path, monkeypatch):
    with Secured(tmp_path_factory.mktemp("z4")) as secured:
        variables = {
            "AWS_ENDPOINT_URL": secured.endpoint,
            "AWS_ACCESS_KEY_ID": secured.keys.id,
            "AWS_SECRET_ACCESS_KEY": secured.keys.secret,
            "AWS_REGION": REGION,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_CA_BUNDLE": secured.ca,
            "PYTHONPATH": PROGRAMS,
        }
        for name, value in variables.items():
            monkeypatch.setenv(name, str(value))
        monkeypatch.chdir(tmp_path)
        yield secured


def run(*command: object, **variables: str) -> str:
    done = subprocess.run(
        command, env=os.environ | variables, stdout=subprocess.PIPE, text=True, timeout=900, check=False
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def test_the_aws_command(host):
    def aws(line):
        return json.loads(run("/usr/bin/aws", "--endpoint-url", host.endpoint, "sqs", *line.split()) or "{}")

    url = aws("create-queue --queue-name cli --attributes VisibilityTimeout=600")["QueueUrl"]
    assert aws("list-queues") == {"QueueUrls": [url]}
    aws(f"send-message --queue-url {url} --message-body hello")
    [got] = aws(f"receive-message --queue-url {url}")["Messages"]
    assert got["Body"] == "hello"
    aws(f"delete-message --queue-url {url} --receipt-handle {got['ReceiptHandle']}")
    assert Queue(host.connect(), "cli").counts() == (0, 0, 0)
    aws(f"delete-queue --queue-url {url}")
    assert not aws("list-queues")


@pytest.mark.parametrize(
    ("name", "options"),
    [("celery", "--app celery_shop worker --concurrency 2"), ("dramatiq", "dramatiq_shop --processes 1")],
    ids=["celery", "dramatiq"],
)
@pytest.mark.parametrize("is_secured", [False, True])
def test_a_worker_runs_all_tasks(host, dev, tmp_path, monkeypatch, name, options, is_secured):
    queue = Queue(host.connect() if is_secured else connect(f"http://{dev.address}"), name)
    monkeypatch.setenv("AWS_ENDPOINT_URL", queue.sqs.meta.endpoint_url)
    if is_secured and name == "celery":
        # Celery's receive loop ignores AWS_CA_BUNDLE, and trusts only the file that certifi names.
        (tmp_path / "certifi.py").write_text(f"def where(): return '{host.ca}'")

    run(sys.executable, PROGRAMS / f"{name}_shop.py")
    assert queue.counts() == (20, 0, 0)
    with subprocess.Popen([sys.executable, "-m", name, *options.split()], start_new_session=True) as worker:
        try:
            until(lambda: len(list(tmp_path.glob("*.done"))) == 20, "all tasks", 120)
            until(lambda: queue.counts() == (0, 0, 0), "an empty queue")
        finally:
            os.killpg(worker.pid, signal.SIGKILL)


@pytest.mark.parametrize("name", ["symfony", "symfony.fifo"])
def test_symfony_messenger(host, name):
    dsn = f"sqs://{host.keys.id}:{quote(host.keys.secret, safe='')}@{host.servers[0].address}/{name}"
    assert run("php", "-d", f"openssl.cafile={host.ca}", PROGRAMS / "symfony.php", dsn) == "3 wait: 1 2 3"
    assert Queue(host.connect(), name).counts() == (0, 0, 0)


def test_the_go_sdk(host):
    # Debian's libraries for Go are no modules.
    printed = run("go", "run", PROGRAMS / "sdk.go", GO111MODULE="off", GOPATH="/usr/share/gocode", CGO_ENABLED="0")
    assert printed.splitlines() == ["AWS.SimpleQueueService.NonExistentQueue", r'"<ä>\r\n&"', '"batch"']
    assert Queue(host.connect(), "go").counts() == (0, 0, 0)


def test_opentofu(host, tmp_path):
    sqs = host.connect()
    shutil.copy(PROGRAMS / "queues.tf", tmp_path)
    run("tofu", "init", "-plugin-dir", Path(shutil.which("tofu")).parents[1] / "plugins")
    run("tofu", "apply", "-auto-approve")
    assert len(sqs.list_queues()["QueueUrls"]) == 3
    Queue(sqs, "tofu-orders").send()
    assert "No changes." in run("tofu", "plan", "-detailed-exitcode")
    run("tofu", "destroy", "-auto-approve")
    assert "QueueUrls" not in sqs.list_queues()
