"""Uses z4 through the package `connectrpc`, with its default settings: `connect_client.py URL [CA_FILE TOKEN]`.

`cargo xtask e2e json` runs this. The messages are those that are generated for our Python client, but none of its other
code is used.
"""

import sys
import time
import types
from pathlib import Path

import pyqwest
from connectrpc.client import ConnectClientSync
from connectrpc.code import Code
from connectrpc.compat import google_protobuf_binary_codec, google_protobuf_json_codec
from connectrpc.errors import ConnectError
from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
from google.protobuf.message_factory import GetMessageClass
from google.rpc.error_details_pb2 import BadRequest, ErrorInfo

sys.modules["z4"] = types.ModuleType("z4")
sys.modules["z4"].__path__ = [str(Path(__file__).parents[3] / "clients/python/src/z4")]
from z4.v1 import tasks_pb2 as pb  # noqa: E402

URL, CA_FILE, TOKEN = (*sys.argv[1:], None, None)[:3]


def method(name, stream_type=StreamType.UNARY):
    """Returns what a generated stub would know about a method of z4.v1.Tasks."""
    found = pb.DESCRIPTOR.services_by_name["Tasks"].methods_by_name[name]
    return MethodInfo(
        name=name,
        service_name="z4.v1.Tasks",
        input=GetMessageClass(found.input_type),
        output=GetMessageClass(found.output_type),
        idempotency_level=list(IdempotencyLevel)[found.GetOptions().idempotency_level],
        stream_type=stream_type,
    )


def error_of(call):
    try:
        answer = call()
    except ConnectError as error:
        return error
    raise AssertionError(f"the call should have failed, but has returned {answer}")


def detail(error, kind):
    (found,) = [each for each in error.details if each.type_name == kind.DESCRIPTOR.full_name]
    return kind.FromString(found.message_bytes)


def use(client, queue):
    login = {"authorization": f"Bearer {TOKEN}"} if TOKEN else {}

    def call(name, *, use_get=False, timeout_ms=None, headers=login, **fields):
        info = method(name)
        return client.execute_unary(
            request=info.input(**fields), method=info, headers=headers, use_get=use_get, timeout_ms=timeout_ms
        )

    payload = bytes(range(256)) * 4096
    task = pb.NewTask(payload=payload, key="k", metadata={"für": "Zoë"}, keep={"seconds": 600})
    made = call("CreateTask", queue=queue, task=task)
    assert call("GetTask", id=made.id, use_get=True).task.state == pb.TASK_STATE_DUE

    taken = error_of(lambda: call("CreateTask", queue=queue, task=task))
    info = detail(taken, ErrorInfo)
    assert (taken.code, info.reason, info.metadata["taskId"]) == (Code.ALREADY_EXISTS, "KEY_TAKEN", made.id), taken
    wrong = error_of(lambda: call("CreateTask", queue=queue, task=pb.NewTask(priority=256)))
    assert wrong.code == Code.INVALID_ARGUMENT, wrong
    assert detail(wrong, BadRequest).field_violations[0].field == "task.priority"
    assert error_of(lambda: call("GetQueue", queue="no such queue")).code == Code.NOT_FOUND
    if TOKEN:
        assert error_of(lambda: call("ListQueues", headers={})).code == Code.UNAUTHENTICATED
    pull = client.execute_bidi_stream(request=iter([]), method=method("Pull", StreamType.BIDI_STREAM), headers=login)
    assert error_of(lambda: list(pull)).code == Code.UNIMPLEMENTED

    (leased,) = call("LeaseTasks", queue=queue, wait={"seconds": 10}).tasks
    assert (leased.id, leased.payload, leased.metadata) == (made.id, payload, task.metadata)
    ack = pb.Settlement(id=leased.id, token=leased.token, ack=pb.Ack(result=b"done"))
    assert not call("Settle", settlements=[ack]).errors
    assert call("WaitTask", id=made.id).result == b"done"

    # The client would raise an error after two seconds. The server knows that, and answers in time.
    began = time.monotonic()
    assert not call("LeaseTasks", queue=queue, wait={"seconds": 60}, timeout_ms=2000).tasks
    assert time.monotonic() - began > 0.5


def main():
    ca = Path(CA_FILE).read_bytes() if CA_FILE else None
    for codec, version in [
        (google_protobuf_json_codec(ignore_unknown_fields=False), pyqwest.HTTPVersion.HTTP1),
        (google_protobuf_binary_codec(), pyqwest.HTTPVersion.HTTP2),
    ]:
        http = pyqwest.SyncClient(pyqwest.SyncHTTPTransport(tls_ca_cert=ca, http_version=version))
        use(ConnectClientSync(URL, codec=codec, http_client=http), f"connect/{codec.name()}")


main()
