from google.protobuf import timestamp_pb2 as _timestamp_pb2
from z4.v1 import tasks_pb2 as _tasks_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BatchState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BATCH_STATE_UNSPECIFIED: _ClassVar[BatchState]
    BATCH_STATE_OPEN: _ClassVar[BatchState]
    BATCH_STATE_RUNNING: _ClassVar[BatchState]
    BATCH_STATE_FAILED: _ClassVar[BatchState]
    BATCH_STATE_SUCCEEDED: _ClassVar[BatchState]
    BATCH_STATE_CANCELLED: _ClassVar[BatchState]
BATCH_STATE_UNSPECIFIED: BatchState
BATCH_STATE_OPEN: BatchState
BATCH_STATE_RUNNING: BatchState
BATCH_STATE_FAILED: BatchState
BATCH_STATE_SUCCEEDED: BatchState
BATCH_STATE_CANCELLED: BatchState

class OpenBatchRequest(_message.Message):
    __slots__ = ("queue", "description", "on_success", "on_end", "tasks", "close", "request_id")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    ON_SUCCESS_FIELD_NUMBER: _ClassVar[int]
    ON_END_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    queue: str
    description: str
    on_success: _tasks_pb2.FollowUp
    on_end: _tasks_pb2.FollowUp
    tasks: _containers.RepeatedCompositeFieldContainer[_tasks_pb2.FollowUp]
    close: bool
    request_id: str
    def __init__(self, queue: _Optional[str] = ..., description: _Optional[str] = ..., on_success: _Optional[_Union[_tasks_pb2.FollowUp, _Mapping]] = ..., on_end: _Optional[_Union[_tasks_pb2.FollowUp, _Mapping]] = ..., tasks: _Optional[_Iterable[_Union[_tasks_pb2.FollowUp, _Mapping]]] = ..., close: bool = ..., request_id: _Optional[str] = ...) -> None: ...

class OpenBatchResponse(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class BatchRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class ChangeBatchResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class Batch(_message.Message):
    __slots__ = ("id", "queue", "description", "state", "total", "open", "succeeded", "dead", "cancelled", "queues", "created_at", "finished_at")
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    OPEN_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_FIELD_NUMBER: _ClassVar[int]
    id: str
    queue: str
    description: str
    state: BatchState
    total: int
    open: int
    succeeded: int
    dead: int
    cancelled: int
    queues: _containers.RepeatedScalarFieldContainer[str]
    created_at: _timestamp_pb2.Timestamp
    finished_at: _timestamp_pb2.Timestamp
    def __init__(self, id: _Optional[str] = ..., queue: _Optional[str] = ..., description: _Optional[str] = ..., state: _Optional[_Union[BatchState, str]] = ..., total: _Optional[int] = ..., open: _Optional[int] = ..., succeeded: _Optional[int] = ..., dead: _Optional[int] = ..., cancelled: _Optional[int] = ..., queues: _Optional[_Iterable[str]] = ..., created_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., finished_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ListBatchesRequest(_message.Message):
    __slots__ = ("queue", "finished", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    finished: bool
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., finished: bool = ..., page_token: _Optional[str] = ...) -> None: ...

class ListBatchesResponse(_message.Message):
    __slots__ = ("batches", "next_page_token")
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    next_page_token: str
    def __init__(self, batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ListPredecessorsRequest(_message.Message):
    __slots__ = ("id", "page_token")
    ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    page_token: str
    def __init__(self, id: _Optional[str] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListPredecessorsResponse(_message.Message):
    __slots__ = ("predecessors", "next_page_token")
    PREDECESSORS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    predecessors: _containers.RepeatedCompositeFieldContainer[Predecessor]
    next_page_token: str
    def __init__(self, predecessors: _Optional[_Iterable[_Union[Predecessor, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class Predecessor(_message.Message):
    __slots__ = ("id", "gone", "queue", "type", "state", "result", "result_hidden", "last_error")
    ID_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    RESULT_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    id: str
    gone: bool
    queue: str
    type: str
    state: _tasks_pb2.TaskState
    result: bytes
    result_hidden: bool
    last_error: str
    def __init__(self, id: _Optional[str] = ..., gone: bool = ..., queue: _Optional[str] = ..., type: _Optional[str] = ..., state: _Optional[_Union[_tasks_pb2.TaskState, str]] = ..., result: _Optional[bytes] = ..., result_hidden: bool = ..., last_error: _Optional[str] = ...) -> None: ...

class SendBackTasksRequest(_message.Message):
    __slots__ = ("ids",)
    IDS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ...) -> None: ...

class SendBackTasksResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[SentBack]
    def __init__(self, results: _Optional[_Iterable[_Union[SentBack, _Mapping]]] = ...) -> None: ...

class SentBack(_message.Message):
    __slots__ = ("queue", "failure")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    failure: _tasks_pb2.Failure
    def __init__(self, queue: _Optional[str] = ..., failure: _Optional[_Union[_tasks_pb2.Failure, _Mapping]] = ...) -> None: ...
