from google.protobuf import duration_pb2 as _duration_pb2
from z4.v1 import tasks_pb2 as _tasks_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StopReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STOP_REASON_UNSPECIFIED: _ClassVar[StopReason]
    STOP_REASON_CANCELLED: _ClassVar[StopReason]
    STOP_REASON_EXPIRED: _ClassVar[StopReason]
    STOP_REASON_TIME_LIMIT: _ClassVar[StopReason]
    STOP_REASON_LEASE_LOST: _ClassVar[StopReason]
    STOP_REASON_PAUSED: _ClassVar[StopReason]
    STOP_REASON_ABANDONED: _ClassVar[StopReason]
STOP_REASON_UNSPECIFIED: StopReason
STOP_REASON_CANCELLED: StopReason
STOP_REASON_EXPIRED: StopReason
STOP_REASON_TIME_LIMIT: StopReason
STOP_REASON_LEASE_LOST: StopReason
STOP_REASON_PAUSED: StopReason
STOP_REASON_ABANDONED: StopReason

class WorkRequest(_message.Message):
    __slots__ = ("open", "handlers", "begun", "progress", "finished", "goodbye")
    class Open(_message.Message):
        __slots__ = ("id", "epoch", "machine", "process", "runs", "allows_quiet")
        ID_FIELD_NUMBER: _ClassVar[int]
        EPOCH_FIELD_NUMBER: _ClassVar[int]
        MACHINE_FIELD_NUMBER: _ClassVar[int]
        PROCESS_FIELD_NUMBER: _ClassVar[int]
        RUNS_FIELD_NUMBER: _ClassVar[int]
        ALLOWS_QUIET_FIELD_NUMBER: _ClassVar[int]
        id: str
        epoch: int
        machine: str
        process: int
        runs: _containers.RepeatedCompositeFieldContainer[WorkRequest.Run]
        allows_quiet: bool
        def __init__(self, id: _Optional[str] = ..., epoch: _Optional[int] = ..., machine: _Optional[str] = ..., process: _Optional[int] = ..., runs: _Optional[_Iterable[_Union[WorkRequest.Run, _Mapping]]] = ..., allows_quiet: bool = ...) -> None: ...
    class Run(_message.Message):
        __slots__ = ("run", "ticket", "stopped")
        RUN_FIELD_NUMBER: _ClassVar[int]
        TICKET_FIELD_NUMBER: _ClassVar[int]
        STOPPED_FIELD_NUMBER: _ClassVar[int]
        run: int
        ticket: bytes
        stopped: StopReason
        def __init__(self, run: _Optional[int] = ..., ticket: _Optional[bytes] = ..., stopped: _Optional[_Union[StopReason, str]] = ...) -> None: ...
    class Handler(_message.Message):
        __slots__ = ("number", "sources", "concurrency", "hold", "name", "lease_duration", "total", "draining", "buffered", "forking", "task_types")
        NUMBER_FIELD_NUMBER: _ClassVar[int]
        SOURCES_FIELD_NUMBER: _ClassVar[int]
        CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
        HOLD_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
        TOTAL_FIELD_NUMBER: _ClassVar[int]
        DRAINING_FIELD_NUMBER: _ClassVar[int]
        BUFFERED_FIELD_NUMBER: _ClassVar[int]
        FORKING_FIELD_NUMBER: _ClassVar[int]
        TASK_TYPES_FIELD_NUMBER: _ClassVar[int]
        number: int
        sources: _containers.RepeatedCompositeFieldContainer[WorkRequest.Source]
        concurrency: int
        hold: int
        name: str
        lease_duration: _duration_pb2.Duration
        total: int
        draining: bool
        buffered: bool
        forking: bool
        task_types: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, number: _Optional[int] = ..., sources: _Optional[_Iterable[_Union[WorkRequest.Source, _Mapping]]] = ..., concurrency: _Optional[int] = ..., hold: _Optional[int] = ..., name: _Optional[str] = ..., lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., total: _Optional[int] = ..., draining: bool = ..., buffered: bool = ..., forking: bool = ..., task_types: _Optional[_Iterable[str]] = ...) -> None: ...
    class Source(_message.Message):
        __slots__ = ("queue", "rank", "weight")
        QUEUE_FIELD_NUMBER: _ClassVar[int]
        RANK_FIELD_NUMBER: _ClassVar[int]
        WEIGHT_FIELD_NUMBER: _ClassVar[int]
        queue: str
        rank: int
        weight: int
        def __init__(self, queue: _Optional[str] = ..., rank: _Optional[int] = ..., weight: _Optional[int] = ...) -> None: ...
    class Progress(_message.Message):
        __slots__ = ("run", "text")
        RUN_FIELD_NUMBER: _ClassVar[int]
        TEXT_FIELD_NUMBER: _ClassVar[int]
        run: int
        text: str
        def __init__(self, run: _Optional[int] = ..., text: _Optional[str] = ...) -> None: ...
    class Finished(_message.Message):
        __slots__ = ("run", "ack", "nack", "release", "run_micros", "log", "retried_error")
        RUN_FIELD_NUMBER: _ClassVar[int]
        ACK_FIELD_NUMBER: _ClassVar[int]
        NACK_FIELD_NUMBER: _ClassVar[int]
        RELEASE_FIELD_NUMBER: _ClassVar[int]
        RUN_MICROS_FIELD_NUMBER: _ClassVar[int]
        LOG_FIELD_NUMBER: _ClassVar[int]
        RETRIED_ERROR_FIELD_NUMBER: _ClassVar[int]
        run: int
        ack: _tasks_pb2.Ack
        nack: _tasks_pb2.Nack
        release: _tasks_pb2.Release
        run_micros: int
        log: str
        retried_error: str
        def __init__(self, run: _Optional[int] = ..., ack: _Optional[_Union[_tasks_pb2.Ack, _Mapping]] = ..., nack: _Optional[_Union[_tasks_pb2.Nack, _Mapping]] = ..., release: _Optional[_Union[_tasks_pb2.Release, _Mapping]] = ..., run_micros: _Optional[int] = ..., log: _Optional[str] = ..., retried_error: _Optional[str] = ...) -> None: ...
    OPEN_FIELD_NUMBER: _ClassVar[int]
    HANDLERS_FIELD_NUMBER: _ClassVar[int]
    BEGUN_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    GOODBYE_FIELD_NUMBER: _ClassVar[int]
    open: WorkRequest.Open
    handlers: _containers.RepeatedCompositeFieldContainer[WorkRequest.Handler]
    begun: _containers.RepeatedScalarFieldContainer[int]
    progress: _containers.RepeatedCompositeFieldContainer[WorkRequest.Progress]
    finished: _containers.RepeatedCompositeFieldContainer[WorkRequest.Finished]
    goodbye: bool
    def __init__(self, open: _Optional[_Union[WorkRequest.Open, _Mapping]] = ..., handlers: _Optional[_Iterable[_Union[WorkRequest.Handler, _Mapping]]] = ..., begun: _Optional[_Iterable[int]] = ..., progress: _Optional[_Iterable[_Union[WorkRequest.Progress, _Mapping]]] = ..., finished: _Optional[_Iterable[_Union[WorkRequest.Finished, _Mapping]]] = ..., goodbye: bool = ...) -> None: ...

class WorkReply(_message.Message):
    __slots__ = ("ready", "begin", "stop", "confirmed", "lost", "ended", "warnings", "spread", "leader_statuses", "refused_acks", "quiet_seconds")
    class Begin(_message.Message):
        __slots__ = ("run", "handler", "queue", "task", "ticket")
        RUN_FIELD_NUMBER: _ClassVar[int]
        HANDLER_FIELD_NUMBER: _ClassVar[int]
        QUEUE_FIELD_NUMBER: _ClassVar[int]
        TASK_FIELD_NUMBER: _ClassVar[int]
        TICKET_FIELD_NUMBER: _ClassVar[int]
        run: int
        handler: int
        queue: str
        task: _tasks_pb2.LeasedTask
        ticket: bytes
        def __init__(self, run: _Optional[int] = ..., handler: _Optional[int] = ..., queue: _Optional[str] = ..., task: _Optional[_Union[_tasks_pb2.LeasedTask, _Mapping]] = ..., ticket: _Optional[bytes] = ...) -> None: ...
    class Stop(_message.Message):
        __slots__ = ("run", "reason")
        RUN_FIELD_NUMBER: _ClassVar[int]
        REASON_FIELD_NUMBER: _ClassVar[int]
        run: int
        reason: StopReason
        def __init__(self, run: _Optional[int] = ..., reason: _Optional[_Union[StopReason, str]] = ...) -> None: ...
    class LeaderStatus(_message.Message):
        __slots__ = ("handler", "leaderless_queue")
        HANDLER_FIELD_NUMBER: _ClassVar[int]
        LEADERLESS_QUEUE_FIELD_NUMBER: _ClassVar[int]
        handler: int
        leaderless_queue: str
        def __init__(self, handler: _Optional[int] = ..., leaderless_queue: _Optional[str] = ...) -> None: ...
    class Ended(_message.Message):
        __slots__ = ("handler", "failure")
        HANDLER_FIELD_NUMBER: _ClassVar[int]
        FAILURE_FIELD_NUMBER: _ClassVar[int]
        handler: int
        failure: _tasks_pb2.Failure
        def __init__(self, handler: _Optional[int] = ..., failure: _Optional[_Union[_tasks_pb2.Failure, _Mapping]] = ...) -> None: ...
    READY_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    STOP_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    SPREAD_FIELD_NUMBER: _ClassVar[int]
    LEADER_STATUSES_FIELD_NUMBER: _ClassVar[int]
    REFUSED_ACKS_FIELD_NUMBER: _ClassVar[int]
    QUIET_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ready: _containers.RepeatedScalarFieldContainer[int]
    begin: _containers.RepeatedCompositeFieldContainer[WorkReply.Begin]
    stop: _containers.RepeatedCompositeFieldContainer[WorkReply.Stop]
    confirmed: _containers.RepeatedScalarFieldContainer[int]
    lost: _containers.RepeatedScalarFieldContainer[int]
    ended: _containers.RepeatedCompositeFieldContainer[WorkReply.Ended]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    spread: _duration_pb2.Duration
    leader_statuses: _containers.RepeatedCompositeFieldContainer[WorkReply.LeaderStatus]
    refused_acks: _containers.RepeatedScalarFieldContainer[int]
    quiet_seconds: int
    def __init__(self, ready: _Optional[_Iterable[int]] = ..., begin: _Optional[_Iterable[_Union[WorkReply.Begin, _Mapping]]] = ..., stop: _Optional[_Iterable[_Union[WorkReply.Stop, _Mapping]]] = ..., confirmed: _Optional[_Iterable[int]] = ..., lost: _Optional[_Iterable[int]] = ..., ended: _Optional[_Iterable[_Union[WorkReply.Ended, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ..., spread: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., leader_statuses: _Optional[_Iterable[_Union[WorkReply.LeaderStatus, _Mapping]]] = ..., refused_acks: _Optional[_Iterable[int]] = ..., quiet_seconds: _Optional[int] = ...) -> None: ...
