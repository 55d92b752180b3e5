"""Each client raises for exactly the options that the server would mark as a bad row."""

import json
import re
import subprocess
from pathlib import Path

import psycopg
import z4
from servers import until

HERE = Path(__file__).parent


def labels(count):
    return {str(number): "" for number in range(count)}


# Pairs of valid and invalid options, in the spelling of the JSON API. A case can also name its queue.
PAIRS = [
    ({"priority": 255}, {"priority": 999}),
    ({"maxAttempts": 1}, {"maxAttempts": 0}),
    ({"maxAttempts": 2**32 - 1}, {"maxAttempts": 2**32}),
    ({"queue": "limits ä"}, {"queue": "limits\n"}),
    ({"type": "a b"}, {"type": "a\x85"}),
    *[({name: "ä" * 127 + "a"}, {name: "ä" * 128}) for name in ("type", "group", "key")],
    ({"requestId": "r" * 128}, {"requestId": "r" * 129}),
    ({"key": "a", "keyPolicy": "KEY_POLICY_KEEP"}, {"keyPolicy": "KEY_POLICY_KEEP"}),
    ({"key": "b", "keyPolicy": "KEY_POLICY_COALESCE"}, {"key": "c", "keyPolicy": "KEY_POLICY_MERGE"}),
    ({"key": "d", "keyWindow": "0s"}, {"keyWindow": "0s"}),
    ({"key": "e", "keyPolicy": "KEY_POLICY_DEBOUNCE", "keyMaxWait": "1s"}, {"key": "f", "keyMaxWait": "1s"}),
    *[({name: "0.001s"}, {name: "0s"}) for name in ("ttl", "keep")],
    ({"timeLimit": "0.1s"}, {"timeLimit": "0.099s"}),
    ({"delay": "5s", "ttl": "5.001s"}, {"delay": "5s", "ttl": "5s"}),
    ({"delay": "0s"}, {"delay": "300000000000s"}),
    ({"retry": {"initialDelay": "3600s"}}, {"retry": {"initialDelay": "3601s"}}),
    ({"retry": {"maxDelay": "1s"}}, {"retry": {"maxDelay": "0.5s"}}),
    ({"retry": {"multiplierPercent": 100}}, {"retry": {"multiplierPercent": 99}}),
    ({"retry": {"multiplierPercent": 10_000}}, {"retry": {"multiplierPercent": 10_001}}),
    ({"retry": {"jitterPercent": 100}}, {"retry": {"jitterPercent": 101}}),
    ({"metadata": {"a": ""}}, {"metadata": {"": "a"}}),
    ({"metadata": labels(64), "type": "t"}, {"metadata": labels(65)}),
    ({"metadata": {"a": "x" * 16_383}}, {"metadata": {"a": "x" * 16_384}}),
    ({"metadata": {"z4.data.a": "x" * 20_000}}, {"metadata": {"a": 7}}),
]
CASES = [{"queue": "limits", **case} for pair in PAIRS for case in pair]
RETRY = {"initialDelay": "initial", "maxDelay": "longest", "multiplierPercent": "multiplier", "jitterPercent": "jitter"}


def check(accepted):
    expected = [True, False] * len(PAIRS)
    wrong = [str(case)[:100] for case, got, wanted in zip(CASES, accepted, expected, strict=True) if got != wanted]
    assert not wrong, f"{len(wrong)} wrong verdicts: {wrong}"


def check_program(*command):
    check(json.loads(subprocess.check_output(command, cwd=HERE, input=json.dumps(CASES), text=True)))


def for_python(name, value):
    if name == "retry":
        return z4.RetryPolicy(**{RETRY[part]: for_python(part, each) for part, each in value.items()})
    if name == "keyPolicy":
        return value.removeprefix("KEY_POLICY_")
    if name.endswith("Percent"):
        return value / 100
    return float(value[:-1]) if re.fullmatch(r"[\d.]+s", str(value)) else value


def test_the_server(url):
    insert = "INSERT INTO z4_outbox (queue, payload, options) VALUES (%s, '', %s::jsonb - 'queue') RETURNING seq"
    with psycopg.connect(url, autocommit=True) as connection:
        rows = [connection.execute(insert, [case["queue"], json.dumps(case)]).fetchone() for case in CASES]
        until(lambda: not connection.execute("SELECT 1 FROM z4_outbox WHERE error IS NULL").fetchall(), "the relay")
        bad = connection.execute("DELETE FROM z4_outbox RETURNING seq").fetchall()
    check([row not in bad for row in rows])


def test_python(url):
    def accepts(case):
        options = {re.sub("([A-Z])", r"_\1", name).lower(): for_python(name, value) for name, value in case.items()}
        try:
            z4.outbox.push(connection, payload=b"", **options)
        except z4.FixRequest:
            return False
        return True

    with psycopg.connect(url) as connection, connection.transaction(force_rollback=True):
        check([accepts(case) for case in CASES])


def test_typescript(url):
    check_program("node", "limits.mts", url)


def test_go(url):
    check_program("go", "run", "limits/main.go", f"{url}?sslmode=disable")
