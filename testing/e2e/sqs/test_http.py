"""Requests that boto3 does not make."""

import json
import socket
import time
from contextlib import closing
from http.client import HTTPConnection
from xml.etree import ElementTree

import pytest
import urllib3
from sdk import ACCOUNT, Queue, connect

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
JSON = {"Content-Type": "application/x-amz-json-1.0"}
XML = "{http://queue.amazonaws.com/doc/2012-11-05/}"


@pytest.fixture
def queue(dev):
    return Queue.create(connect(f"http://{dev.address}"))


def test_a_get_without_a_signature(queue):
    answer = urllib3.request("GET", f"{queue.url}?Action=GetQueueAttributes&AttributeName.1=QueueArn")
    assert answer.headers["Content-Type"].startswith("text/xml")
    root = ElementTree.fromstring(answer.data)
    assert root.tag == f"{XML}GetQueueAttributesResponse"
    assert root.findtext(f".//{XML}Value") == f"arn:aws:sqs:us-east-1:{ACCOUNT}:{queue.name}"
    assert root.findtext(f"{XML}ResponseMetadata/{XML}RequestId") == answer.headers["x-amzn-RequestId"]


def test_the_content_type_chooses_the_protocol(queue):
    headers = {**FORM, "X-Amz-Target": "AmazonSQS.SendMessage"}
    assert urllib3.request("POST", queue.url, body="MessageBody=a+b&Action=SendMessage", headers=headers).status == 200
    assert queue.one()["Body"] == "a b"


def test_urls_have_the_name_by_which_the_host_was_called(dev):
    Queue.create(connect(f"http://{dev.address.replace('127.0.0.1', 'localhost')}"))


def test_an_unknown_action(dev):
    form = urllib3.request("POST", f"http://{dev.address}", body="Action=Dance", headers=FORM)
    assert (form.status, ElementTree.fromstring(form.data).findtext("{*}Error/{*}Code")) == (400, "InvalidAction")
    headers = {**JSON, "X-Amz-Target": "AmazonSQS.Dance"}
    answer = urllib3.request("POST", f"http://{dev.address}", body="{}", headers=headers)
    assert (answer.status, answer.headers["x-amzn-query-error"]) == (400, "InvalidAction;Sender")


@pytest.mark.parametrize("body", ["{", "[1]", '{"MaxResults": "many"}', '{"QueueNamePrefix": {}}', b"\xff"])
def test_bad_json(dev, body):
    headers = {**JSON, "X-Amz-Target": "AmazonSQS.ListQueues"}
    answer = urllib3.request("POST", f"http://{dev.address}", body=body, headers=headers)
    assert (answer.status, answer.headers["Content-Type"]) == (400, JSON["Content-Type"])
    assert answer.headers["x-amzn-query-error"].endswith(";Sender")
    assert json.loads(answer.data).keys() == {"__type", "message"}


@pytest.mark.parametrize(
    ("method", "headers"),
    [
        ("GET", {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"}),
        ("GET", {"Sec-Fetch-Site": "none", "Sec-Fetch-Mode": "navigate"}),
        ("POST", {**FORM, "Origin": "https://evil.example"}),
        ("POST", {**FORM, "Host": "evil.example"}),
    ],
)
def test_a_web_page_cannot_purge(queue, method, headers):
    queue.send()
    form = {} if method == "GET" else {"encode_multipart": False}
    answer = urllib3.PoolManager().request(method, queue.url, fields={"Action": "PurgeQueue"}, headers=headers, **form)
    assert 400 <= answer.status < 500
    assert queue.counts() == (1, 0, 0)


def test_a_closed_long_poll_takes_no_message(dev, queue):
    with closing(HTTPConnection(dev.address, timeout=15)) as gone, closing(HTTPConnection(dev.address)) as waiting:
        for poll in (gone, waiting):
            poll.request("POST", "/", f"Action=ReceiveMessage&QueueUrl={queue.name}&WaitTimeSeconds=20", FORM)
        # When a later poll has run out, the two earlier ones are waiting.
        began = time.monotonic()
        assert not queue.receive(WaitTimeSeconds=1)
        assert time.monotonic() - began > 0.9

        gone.sock.shutdown(socket.SHUT_WR)
        assert gone.sock.recv(1) == b""
        queue.send_all(["a", "a"])
        assert b"<Body>a</Body>" in waiting.getresponse().read()
    assert queue.one()["Attributes"]["ApproximateReceiveCount"] == "1"
