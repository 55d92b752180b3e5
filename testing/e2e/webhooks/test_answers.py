"""What each answer of a receiver does to the task, and that it does nothing to other receivers."""

import gzip
from http import HTTPStatus
from threading import Event

import pytest
from hooks import OWN_URL
from receivers import OK, Receiver, drip, flood, hang, hang_up, reply
from servers import until
from z4 import NewTask, StoredTask

HOUR, RESULT_BYTES_MAX = 3600, 64 * 1024
IN_HEAD, IN_BODY, IN_ERROR = b"HTTP/1.1 200 OK\r\nx: ", b"HTTP/1.1 200 OK\r\n\r\n", b"HTTP/1.1 500 No\r\n\r\n"
ZIPPED = gzip.compress(bytes(1_000_000))


def assert_waits(task: StoredTask) -> None:
    assert task.next_try, task
    assert (task.next_try - task.created_at).total_seconds() == pytest.approx(HOUR, abs=30)


SUCCESSES = {
    "200": (reply(200, b"thanks\xff"), b"thanks\xff"),
    "202": (reply(202, b"later", "retry-after: 60"), b"later"),
    "204": (reply(204), b""),
    "after 100": (hang_up(b"HTTP/1.1 100 Continue\r\n\r\n" + IN_BODY + b"ok"), b"ok"),
    "chunks": (hang_up(IN_HEAD + b"y\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"), b"ok"),
    "cut off": (hang_up(IN_HEAD + b"y\r\ncontent-length: 99999999999\r\n\r\nok"), b"ok"),
    "compressed": (reply(200, ZIPPED, "content-encoding: gzip"), ZIPPED),
    "endless": (flood(IN_BODY), b"x" * RESULT_BYTES_MAX),
}


@pytest.mark.parametrize(("answer", "result"), SUCCESSES.values(), ids=SUCCESSES)
def test_2xx_is_an_ack_with_a_result(create, answer, result):
    task = create(Receiver(answer).url(), webhook_timeout="30m").attempt()
    assert (task.state, task.result) == ("done", result)


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308, 400, 401, 404, 500, 503])
def test_another_status_is_a_failure_and_no_redirect_is_followed(create, receiver, status):
    task = create(Receiver(reply(status, b"not now", f"location: {receiver.url()}")).url()).attempt()
    assert task.last_error == f"HTTP {status} {HTTPStatus(status).phrase}"
    assert_waits(task)
    assert not receiver.called


BROKEN = {
    "nothing": hang_up(),
    "not HTTP": hang_up(b"220 mail\r\n"),
    "binary error": reply(500, bytes(range(256)) * 100),
    "endless head": flood(IN_HEAD),
    "endless error": flood(IN_ERROR),
}


@pytest.mark.parametrize("answer", BROKEN.values(), ids=BROKEN)
def test_a_broken_answer_is_a_failure(create, answer):
    assert_waits(create(Receiver(answer).url(), webhook_timeout="30m").attempt())


@pytest.mark.parametrize("url", ["http://127.0.0.1:1/", "http://unknown.test/"])
def test_a_missing_receiver_is_a_failure(create, url):
    assert_waits(create(url).attempt())


def test_retry_after_counts_only_with_429_and_503(create):
    hook = create(Receiver(reply(500, b"", "retry-after: 600"), OK).url())
    assert_waits(hook.attempt(group="busy"))
    assert not hook.client.get_group(hook.queue, "busy").blocked_until


def test_410_pauses_the_queue_and_keeps_the_task(create):
    hook = create(Receiver(reply(410), OK).url(), retry="1s")
    id = hook.push()
    until(lambda: hook.client.get_queue(hook.queue).pause, "the pause")
    assert "410" in hook.client.get_queue(hook.queue).pause.note
    hook.client.resume_queue(hook.queue)
    assert hook.after(id, 2).state == "done"


def test_410_from_a_url_that_was_replaced_does_not_pause_the_queue(create, receiver):
    replaced = Event()
    old = Receiver(lambda connection: replaced.wait() and reply(410)(connection))
    hook = create(old.url())
    id = hook.push()
    old.wait()
    hook.set(webhook=receiver.url())
    replaced.set()
    hook.after(id)
    assert not hook.client.get_queue(hook.queue).pause


def test_410_from_the_url_of_a_task_ends_only_that_task(create, receiver):
    hook = create(receiver.url(), webhook_hosts="*")
    assert hook.attempt(to=Receiver(reply(410)).url()).state == "dead"
    assert hook.attempt().state == "done"


@pytest.mark.parametrize("status", [400, 503])
def test_abort_message_makes_the_task_dead(create, status):
    answer = reply(status, b"never", "webhook-delivery: abort-message", "retry-after: 5")
    task = create(Receiver(answer).url()).attempt()
    assert task.state == "dead"
    assert task.last_error.startswith(f"HTTP {status}")


def test_each_attempt_shows_its_status_its_duration_and_the_answer(create):
    hook = create(Receiver(reply(502, b"broken"), reply(201, b"stored")).url(), retry="10ms")
    attempts = sorted(hook.after(hook.push(), 2).attempts, key=lambda attempt: attempt.number)
    assert len(attempts) == 2
    for attempt, texts in zip(attempts, [("502", "broken"), ("201", "stored")]):
        assert all(text in attempt.log for text in texts), attempt
        assert attempt.duration is not None


def test_the_timeout_is_for_the_whole_exchange(create):
    receivers = [Receiver(answer) for answer in [drip(IN_BODY), hang, drip(IN_HEAD), drip(IN_ERROR)]]
    hook = create(receivers[0].url(), webhook_hosts="*", webhook_timeout="8s", lease="500ms")
    done, *failed = map(hook.after, [hook.push(to=each.url()) for each in receivers])
    assert done.state == "done"
    for task in failed:
        assert_waits(task)
    for each in receivers:
        # The short lease has not caused a second request.
        [request] = each.requests
        until(request.is_closed, "a closed connection")


def test_the_status_counts_even_if_the_body_would_outlast_the_time_limit(create):
    receiver = Receiver(drip(IN_BODY))
    task = create(receiver.url(), webhook_timeout="30m").attempt(time_limit=6)
    assert (task.state, task.failures, len(receiver.requests)) == ("done", 0, 1)


ODD_HEADERS = {"many": [f"x-{number}: 1" for number in range(150)], "folded": ["x: 1", " 2"], "invalid": ["x y: 1"]}


@pytest.mark.parametrize("headers", ODD_HEADERS.values(), ids=ODD_HEADERS)
def test_the_status_counts_even_if_the_headers_are_odd(create, headers):
    assert create(Receiver(reply(200, b"", *headers)).url()).attempt().state == "done"


SLOW = {"hangs": hang, "drips its head": drip(IN_HEAD), "drips its body": drip(IN_BODY), "floods": flood(IN_ERROR)}


@pytest.mark.parametrize("answer", SLOW.values(), ids=SLOW)
@pytest.mark.parametrize("is_same_queue", [False, True], ids=["another queue", "the same queue"])
def test_a_bad_receiver_delays_no_other(create, receiver, answer, is_same_queue):
    bad = Receiver(answer)
    url = bad.url("127.0.0.2")
    stuck = create(url, webhook_hosts="*", webhook_timeout="30m")
    # These are more than the queue runs at once, and no timeout makes room during the test.
    stuck.client.push_many(stuck.queue, [NewTask("stuck", metadata={OWN_URL: url})] * 300)
    bad.wait(16)

    hook = stuck if is_same_queue else create(receiver.url(), webhook_hosts="*")
    for _ in range(3):
        assert hook.attempt(to=receiver.url()).state == "done"
