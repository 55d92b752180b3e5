"""The features of a queue work with a webhook as they do with any worker."""

import pytest
from hooks import OWN_URL
from receivers import OK, Gate, Receiver, hang, reply, slowly
from servers import until
from z4 import Breaker, NewTask, Rate


@pytest.mark.parametrize(("hosts", "concurrency"), [(None, 16), ("*", 256)])
def test_defaults(create, receiver, hosts, concurrency):
    hook = create(receiver.url(), webhook_hosts=hosts)
    assert hook.client.get_queue(hook.queue).effective["concurrency"] == concurrency
    assert hook.attempt().max_attempts == 40


@pytest.mark.parametrize(("options", "limit"), [({}, 16), ({"concurrency": 50}, 50), ({"group_concurrency": 2}, 2)])
def test_concurrency(create, options, limit):
    gate = Gate()
    receiver = Receiver(gate)
    hook = create(receiver.url(), **options)
    ids = hook.client.push_many(hook.queue, [NewTask("hello", group="a")] * 60)
    receiver.wait(limit)
    assert hook.client.queue_counts(hook.queue).leased == len(receiver.requests) == limit
    gate.set()
    hook.drain()
    assert sorted(request.id for request in receiver.requests) == sorted(ids)


def test_waiting_for_a_busy_receiver_costs_no_attempt(create, receiver):
    gate = Gate()
    busy = Receiver(gate)
    hook = create(receiver.url(), webhook_hosts="*", max_attempts=1)
    hook.client.push_many(hook.queue, [NewTask("hello", metadata={OWN_URL: busy.url("127.0.0.2")})] * 100)
    assert hook.attempt().state == "done"
    assert len(busy.wait(16)) < 64
    gate.set()
    hook.drain()
    assert [request.headers["z4-attempt"] for request in busy.requests] == ["1"] * 100


def test_rate(create, dev, receiver):
    hook = create(receiver.url())
    hook.client.set_queue(hook.queue, rate=Rate(0.01, burst=1))
    hook.attempt()
    id = hook.push()
    assert "rate" in hook.obstacle(id)
    dev.advance(100)
    assert hook.after(id).state == "done"


def test_a_serial_group_keeps_its_order_across_a_failure(create):
    receiver = Receiver(OK, reply(500), OK)
    hook = create(receiver.url(), retry="10ms")
    hook.client.set_queue(hook.queue, groups={"serial": True})
    hook.client.push_many(hook.queue, [NewTask(number, group="a") for number in range(5)])
    assert [int(request.body) for request in receiver.wait(6)] == [0, 1, 1, 2, 3, 4]


def test_breaker(create, dev):
    hook = create(Receiver(*[reply(500)] * 3, OK).url())
    hook.client.set_queue(hook.queue, breaker=Breaker(min_deliveries=3, cool_down=600))
    for _ in range(3):
        hook.attempt()
    until(lambda: hook.client.get_queue(hook.queue).pause, "the breaker")
    id = hook.push()
    assert hook.client.explain(id).until
    dev.advance(600)
    assert hook.after(id).state == "done"


def test_schedule(create, dev, receiver):
    hook = create(receiver.url())
    hook.client.schedule(hook.queue, "report", "@every 1h", "tick")
    for count in [1, 2]:
        dev.advance(hours=1)
        assert [request.body for request in receiver.wait(count)] == [b"tick"] * count
        hook.drain()
    hook.client.delete_schedule(hook.queue, "report")


def test_a_dead_task_can_be_redriven(create):
    receiver = Receiver(reply(500), reply(500), OK)
    hook = create(receiver.url(), max_attempts=2, retry="10ms")
    id = hook.push()
    assert hook.after(id, 2).state == "dead"
    hook.client.redrive(id)
    hook.drain()
    assert [request.id for request in receiver.requests] == [id] * 3


def test_a_dead_letter_queue_can_have_a_webhook(create, receiver):
    letters = create(receiver.url())
    create(Receiver(reply(500)).url(), max_attempts=1, dead_letter_queue=letters.queue).push()
    assert receiver.wait()[0].is_signed_by(letters.secret)


def test_a_webhook_keeps_its_id_through_a_dead_letter_queue(create):
    receiver = Receiver(reply(500), reply(500), OK)
    letters = create()
    hook = create(receiver.url(), max_attempts=1, dead_letter_queue=letters.queue)

    def waiting_letters() -> list[str]:
        return [task.id for task in hook.client.tasks(letters.queue) if task.state == "due"]

    id = hook.push()
    for _ in range(2):
        until(waiting_letters, "the dead letter")
        hook.client.send_many_back(waiting_letters())

    requests = receiver.wait(3)
    assert [request.id for request in requests] == [id] * 3
    assert all(request.is_signed_by(hook.secret) for request in requests)


@pytest.mark.parametrize("cause", ["cancel", "time limit"])
def test_the_request_ends_with_its_attempt(create, cause):
    receiver = Receiver(hang, OK)
    hook = create(receiver.url(), webhook_timeout="30m", concurrency=1)
    id = hook.push(time_limit=600 if cause == "cancel" else 1)
    [request] = receiver.wait()
    if cause == "cancel":
        hook.client.cancel(id)
    else:
        assert "time limit" in hook.after(id).last_error
    until(request.is_closed, "a closed connection")
    assert hook.attempt().state == "done"


def test_waiting_for_a_place_does_not_use_up_the_time_limit(create):
    # One request fits into the time limit, but eight in a row do not. Their receiver gets only one of the places.
    hook = create(Receiver(slowly(1.5)).url(), webhook_hosts="*", concurrency=8, max_attempts=1)
    hook.client.push_many(hook.queue, [NewTask(number, time_limit=9) for number in range(8)])
    hook.drain()


def test_a_serial_queue_posts_tasks_without_a_group_concurrently(create):
    gate = Gate()
    receiver = Receiver(gate)
    hook = create(receiver.url(), serial="true")
    ids = [hook.push() for _ in range(2)]
    assert not any(hook.client.get(id).group for id in ids)
    receiver.wait(2)
    gate.set()
    hook.drain()


def test_a_pause_lets_the_running_request_finish(create):
    gate = Gate()
    receiver = Receiver(gate)
    hook = create(receiver.url())
    running = hook.push()
    receiver.wait()
    hook.client.pause_queue(hook.queue, "for a moment")
    waiting = hook.push()
    gate.set()
    assert hook.after(running).state == "done"
    assert hook.obstacle(waiting) == "queue_paused"
    hook.client.resume_queue(hook.queue)
    assert hook.after(waiting).state == "done"


def test_a_webhook_can_be_added_changed_and_removed(create, receiver):
    gate = Gate()
    first = Receiver(gate)
    hook = create()
    early = hook.push()
    secret = hook.set(webhook=first.url())["webhook_secret"]
    first.wait()

    hook.set(webhook=receiver.url())
    gate.set()
    assert hook.after(early).state == hook.attempt().state == "done"
    assert [request.is_signed_by(secret) for request in receiver.requests] == [True]

    hook.set(unset="webhook")
    late = hook.push()
    until(lambda: not list(hook.client.consumers(hook.queue)), "no worker")
    assert hook.client.get(late).state == "due"
    assert len(first.requests) == len(receiver.requests) == 1
