"""Sends the same HTTP requests to etcd and to z4, and compares the answers. `cargo xtask e2e gateway` runs this.

    gateway.py with-leader|without-leader ETCD_HOST:PORT Z4_HOST:PORT

It uses plain sockets, because an HTTP library would hide what we want to see. Each answer is written down as some lines
of text, and these must be equal: the status, the content type, whether the body comes in chunks, each message with its
line break, and whether the answer ends or stays open. The lines leave out what two servers cannot share, such as ids,
revisions and the words of Go's JSON parser.

Only silence shows that a stream has nothing more to say, and a busy machine can be silent too. So a case that differs
is tried again with a longer timeout before it counts.
"""

import base64
import contextlib
import itertools
import json
import re
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

from gateway_cases import WITH_LEADER, WITHOUT_LEADER, post

# For each round: after how many seconds of silence an answer counts as still open, and how many cases run at once.
# The last round runs one case at a time, because etcd drops a change of its members without an answer while another is
# under way.
ROUNDS = [(1, 32), (4, 16), (10, 1)]
# How often a case with a short timeout is run. etcd's gateway and its server both notice the timeout, and the answer
# depends on which of them is first. One equal answer is enough.
RACES = 8
# How many seconds we wait for an answer that has to come.
TIMEOUT = 60
# Fields whose values depend on the server or on the other cases. Only their types are compared.
VARYING = {
    "cluster_id",
    "member_id",
    "raft_term",
    "revision",
    "create_revision",
    "mod_revision",
    "rev",
    "hash",
    "etcdserver",
    "dbSize",
    "dbSizeInUse",
    "leader",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
}
# Clients recognise these errors by their text.
KNOWN_TEXT = re.compile("etcdserver:|election:|mvcc:|context deadline exceeded")
SETUP = (post("lease/grant", '{"ID":$L,"TTL":600}'), post("kv/put", '{"key":"$K","value":"b25l"}'))


class Exchange:
    """One request on a connection of its own, and what has come of its answer."""

    def __init__(self, address, case, number):
        self.address, self.case, self.number = address, case, number
        self.received, self.is_closed = b"", False
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), TIMEOUT)
        body = self.fill_in(case.body)
        length = "Transfer-Encoding: chunked" if case.stays_open else f"Content-Length: {len(body)}"
        head = "\r\n".join([f"{case.request} HTTP/1.1", f"Host: {address}", length, *case.headers, "", ""])
        self.socket.sendall(head.encode() + (chunk(body) if case.stays_open else body))

    def fill_in(self, text):
        key = base64.b64encode(b"case %d." % self.number).decode()
        return text.replace("$K", key).replace("$L", str(self.number)).encode()

    def do(self, step):
        """Sends more of the body, or makes another request and waits for its answer."""
        if isinstance(step, str):
            # The server has hung up, which `read` will notice.
            with contextlib.suppress(ConnectionError):
                self.socket.sendall(chunk(self.fill_in(step)))
        else:
            prepare(self.address, step, self.number)

    def read(self, silence):
        """Reads until the answer is complete or the server is silent. Returns the lines for the whole answer so far."""
        self.socket.settimeout(silence)
        while not self.is_closed and describe(self.case, self.received)[-1:] != ["end"]:
            try:
                more = self.socket.recv(1 << 20)
            except socket.timeout:
                break
            except ConnectionError:
                more = b""
            self.received, self.is_closed = self.received + more, not more
        return describe(self.case, self.received) + ["connection lost"] * self.is_closed


def chunk(data):
    return b"%x\r\n%s\r\n" % (len(data), data)


def prepare(address, case, number):
    """Makes a request that has to succeed."""
    exchange = Exchange(address, case, number)
    with exchange.socket:
        lines = exchange.read(TIMEOUT)
    assert lines and lines[0].startswith("200"), f"{address} has answered {case} with {lines}"


def describe(case, received):
    """Returns the lines for an answer, of which only a part may have come. The last one is `end` if it is complete."""
    head, is_whole, body = received.removeprefix(b"HTTP/1.1 100 Continue\r\n\r\n").partition(b"\r\n\r\n")
    if not is_whole:
        return []
    status, *fields = head.decode().lower().split("\r\n")
    headers = dict(field.split(": ", 1) for field in fields)
    # etcd calls the JSON of /health plain text, by accident.
    kind = "application/json" if case.request == "GET /health" else headers.get("content-type")
    first = f"{status.split()[1]} {kind}"
    if case.request.startswith("HEAD"):
        return [first, "end"]
    if "content-length" in headers:
        if len(body) < int(headers["content-length"]):
            return [first]
        return [first, message(body) if kind == "application/json" else "text" if body else "empty", "end"]
    parts, has_ended = chunks(body)
    lines = [message(part) + " \\n" * part.endswith(b"\n") for part in parts]
    # Snapshots differ in their number of parts.
    if "snapshot" in case.request:
        lines = list(dict.fromkeys(lines))
    return [f"{first}, in chunks", *lines] + ["end"] * has_ended


def chunks(body):
    """Returns the complete chunks of a body, and whether it has ended."""
    parts = []
    while True:
        size, is_whole, rest = body.partition(b"\r\n")
        if not is_whole or len(rest) < int(size, 16) + 2:
            return parts, False
        part, body = rest[: int(size, 16)], rest[int(size, 16) + 2 :]
        if not part:
            return parts, True
        # etcd sends the line break after a long message as a chunk of its own.
        if part == b"\n" and parts:
            parts[-1] += part
        else:
            parts.append(part)


def message(data):
    """Returns the line for one JSON value."""
    try:
        return json.dumps(json.loads(data, object_hook=steady), sort_keys=True, ensure_ascii=False)
    except ValueError:
        return f"not one JSON value: {data[:200]}"


def steady(fields):
    """Returns a JSON object without what may differ between two correct servers."""
    if "blob" in fields:
        return {"blob": "…"}
    if "members" in fields:
        fields["members"] = [sorted(member) for member in fields["members"]]
    for name, value in fields.items():
        is_own_text = name in ("error", "message") and isinstance(value, str) and not KNOWN_TEXT.match(value)
        is_server_version = name == "version" and "raftTerm" in fields
        is_time_left = name == "TTL" and "grantedTTL" in fields
        if (name in VARYING or is_own_text or is_server_version or is_time_left) and not isinstance(value, dict):
            fields[name] = "…" if isinstance(value, str) else 0
    return fields


def observe(address, case, number, setup, silence):
    """Runs a case against one server, and returns the lines of the answer, with the steps of the case between them."""
    for earlier in setup + case.given:
        prepare(address, earlier, number)
    exchange = Exchange(address, case, number)
    with exchange.socket:
        story, known = [], 0
        for step in case.then:
            if case.is_timed:
                lines = exchange.read(silence)
                name = (step or "the body ends") if isinstance(step, str) else step.request
                story += [*lines[known:], f"(then {name})"]
                known = len(lines)
            exchange.do(step)
        lines = exchange.read(silence)
    return story + lines[known:] + ["(silence)"] * (lines[-1:] not in (["end"], ["connection lost"]))


def main(which, etcd, z4):
    cases, setup = {"with-leader": (WITH_LEADER, SETUP), "without-leader": (WITHOUT_LEADER, ())}[which]
    numbers, different = itertools.count(10_000), cases
    for silence, at_once in ROUNDS:
        with ThreadPoolExecutor(at_once) as pool:
            runs = {
                case: [
                    [pool.submit(observe, address, case, number, setup, silence) for address in (etcd, z4)]
                    for number in itertools.islice(numbers, RACES if has_timeout(case) else 1)
                ]
                for case in different
            }

        def same(pair):
            return pair[0].result() == pair[1].result()

        different = [case for case, pairs in runs.items() if not any(map(same, pairs))]
    for case in different:
        print(case.request, repr(case.body), *case.headers, *["(the body stays open)"] * case.stays_open)
        for name, run in zip(["etcd:", "z4:  "], runs[case][0]):
            print(f"  {name}", "\n        ".join(run.result()))
    print(f"{which.replace('-', ' a ')}: {len(cases) - len(different)} of {len(cases)} answers are the same as etcd's")
    return 1 if different else 0


def has_timeout(case):
    return any(re.fullmatch(r"Grpc-Timeout: \d+m", header) for header in case.headers)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
