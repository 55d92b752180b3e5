"""What an operator sees of a cluster, and does to its outbox."""

import json
import subprocess
from contextlib import contextmanager
from urllib.request import urlopen

from databases import PASSWORD
from servers import until
from z4 import Client


def created(url, *queues):
    """Returns how many tasks were ever created in the queues."""
    with Client(url, timeout=60) as client:
        existing = {counts.name for counts in client.queues()}
        return sum(client.queue_stats(queue).created_total for queue in existing.intersection(queues))


def warnings(hosts, part):
    """Returns the warnings of `z4t status` that contain `part`."""
    status = hosts.z4t("status", "-o", "json")
    assert PASSWORD not in status
    return [text for text in json.loads(status)["warnings"] if part in text]


def warning(hosts, part):
    """Waits for such a warning, and returns it."""
    found = []
    until(lambda: found.extend(warnings(hosts, part)) or found, f"a warning with {part!r}", 60)
    return found[0]


def page(hosts, path):
    """Returns a page of the first host's dashboard, or its metrics."""
    with urlopen(f"http://127.0.0.1:{hosts.servers[0].metrics_port}{path}") as answer:
        return answer.read().decode()


@contextmanager
def open_transaction(outbox, statements):
    """Commits at the end of the block."""
    command = outbox.postgres.psql(outbox.name)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        print(f"BEGIN; {statements}; SELECT 'open';", file=psql.stdin, flush=True)
        assert psql.stdout.readline() == "open\n"
        yield
        psql.communicate("COMMIT;")
    assert psql.returncode == 0
