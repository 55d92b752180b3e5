from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import field_mask_pb2 as _field_mask_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from z4.v1 import queues_pb2 as _queues_pb2
from z4.v1 import tasks_pb2 as _tasks_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class OverlapPolicy(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OVERLAP_POLICY_UNSPECIFIED: _ClassVar[OverlapPolicy]
    OVERLAP_POLICY_ALLOW: _ClassVar[OverlapPolicy]
    OVERLAP_POLICY_SKIP: _ClassVar[OverlapPolicy]
    OVERLAP_POLICY_BUFFER_ONE: _ClassVar[OverlapPolicy]
    OVERLAP_POLICY_CANCEL_PREVIOUS: _ClassVar[OverlapPolicy]

class SlotFate(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SLOT_FATE_UNSPECIFIED: _ClassVar[SlotFate]
    SLOT_FATE_FIRED: _ClassVar[SlotFate]
    SLOT_FATE_OVERLAPPED: _ClassVar[SlotFate]
    SLOT_FATE_BUFFERED: _ClassVar[SlotFate]
    SLOT_FATE_LATE: _ClassVar[SlotFate]
    SLOT_FATE_REFUSED: _ClassVar[SlotFate]
    SLOT_FATE_DROPPED: _ClassVar[SlotFate]
OVERLAP_POLICY_UNSPECIFIED: OverlapPolicy
OVERLAP_POLICY_ALLOW: OverlapPolicy
OVERLAP_POLICY_SKIP: OverlapPolicy
OVERLAP_POLICY_BUFFER_ONE: OverlapPolicy
OVERLAP_POLICY_CANCEL_PREVIOUS: OverlapPolicy
SLOT_FATE_UNSPECIFIED: SlotFate
SLOT_FATE_FIRED: SlotFate
SLOT_FATE_OVERLAPPED: SlotFate
SLOT_FATE_BUFFERED: SlotFate
SLOT_FATE_LATE: SlotFate
SLOT_FATE_REFUSED: SlotFate
SLOT_FATE_DROPPED: SlotFate

class Schedule(_message.Message):
    __slots__ = ("cron", "time_zone", "start_at", "end_at", "overlap", "catch_up_window", "jitter", "task")
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    START_AT_FIELD_NUMBER: _ClassVar[int]
    END_AT_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_WINDOW_FIELD_NUMBER: _ClassVar[int]
    JITTER_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    cron: str
    time_zone: str
    start_at: _timestamp_pb2.Timestamp
    end_at: _timestamp_pb2.Timestamp
    overlap: OverlapPolicy
    catch_up_window: _duration_pb2.Duration
    jitter: _duration_pb2.Duration
    task: _tasks_pb2.NewTask
    def __init__(self, cron: _Optional[str] = ..., time_zone: _Optional[str] = ..., start_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., end_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., overlap: _Optional[_Union[OverlapPolicy, str]] = ..., catch_up_window: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., jitter: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., task: _Optional[_Union[_tasks_pb2.NewTask, _Mapping]] = ...) -> None: ...

class ScheduleStatus(_message.Message):
    __slots__ = ("queue", "name", "schedule", "etag", "created_at", "pause", "next_slots", "buffered_slot", "last_task_id", "last_slot", "counts", "payload_hidden", "set")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    NEXT_SLOTS_FIELD_NUMBER: _ClassVar[int]
    BUFFERED_SLOT_FIELD_NUMBER: _ClassVar[int]
    LAST_TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_SLOT_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    SET_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    schedule: Schedule
    etag: str
    created_at: _timestamp_pb2.Timestamp
    pause: _queues_pb2.Pause
    next_slots: _containers.RepeatedCompositeFieldContainer[_timestamp_pb2.Timestamp]
    buffered_slot: _timestamp_pb2.Timestamp
    last_task_id: str
    last_slot: _timestamp_pb2.Timestamp
    counts: ScheduleCounts
    payload_hidden: bool
    set: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., schedule: _Optional[_Union[Schedule, _Mapping]] = ..., etag: _Optional[str] = ..., created_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., pause: _Optional[_Union[_queues_pb2.Pause, _Mapping]] = ..., next_slots: _Optional[_Iterable[_Union[_timestamp_pb2.Timestamp, _Mapping]]] = ..., buffered_slot: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., last_task_id: _Optional[str] = ..., last_slot: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., counts: _Optional[_Union[ScheduleCounts, _Mapping]] = ..., payload_hidden: bool = ..., set: _Optional[str] = ...) -> None: ...

class ScheduleCounts(_message.Message):
    __slots__ = ("fired", "overlapped", "late", "refused", "buffered", "dropped")
    FIRED_FIELD_NUMBER: _ClassVar[int]
    OVERLAPPED_FIELD_NUMBER: _ClassVar[int]
    LATE_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    BUFFERED_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    fired: int
    overlapped: int
    late: int
    refused: int
    buffered: int
    dropped: int
    def __init__(self, fired: _Optional[int] = ..., overlapped: _Optional[int] = ..., late: _Optional[int] = ..., refused: _Optional[int] = ..., buffered: _Optional[int] = ..., dropped: _Optional[int] = ...) -> None: ...

class CreateScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "schedule")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    schedule: Schedule
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class CreateScheduleResponse(_message.Message):
    __slots__ = ("schedule", "forwarded_to")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    schedule: ScheduleStatus
    forwarded_to: str
    def __init__(self, schedule: _Optional[_Union[ScheduleStatus, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class UpdateScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "schedule", "update_mask", "etag", "allow_missing")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_MASK_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    ALLOW_MISSING_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    schedule: Schedule
    update_mask: _field_mask_pb2.FieldMask
    etag: str
    allow_missing: bool
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., schedule: _Optional[_Union[Schedule, _Mapping]] = ..., update_mask: _Optional[_Union[_field_mask_pb2.FieldMask, _Mapping]] = ..., etag: _Optional[str] = ..., allow_missing: bool = ...) -> None: ...

class UpdateScheduleResponse(_message.Message):
    __slots__ = ("schedule", "forwarded_to")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    schedule: ScheduleStatus
    forwarded_to: str
    def __init__(self, schedule: _Optional[_Union[ScheduleStatus, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class DeclareSchedulesRequest(_message.Message):
    __slots__ = ("set", "schedules", "dry_run")
    SET_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    set: str
    schedules: _containers.RepeatedCompositeFieldContainer[CreateScheduleRequest]
    dry_run: bool
    def __init__(self, set: _Optional[str] = ..., schedules: _Optional[_Iterable[_Union[CreateScheduleRequest, _Mapping]]] = ..., dry_run: bool = ...) -> None: ...

class DeclareSchedulesResponse(_message.Message):
    __slots__ = ("created", "updated", "deleted")
    CREATED_FIELD_NUMBER: _ClassVar[int]
    UPDATED_FIELD_NUMBER: _ClassVar[int]
    DELETED_FIELD_NUMBER: _ClassVar[int]
    created: _containers.RepeatedCompositeFieldContainer[ScheduleName]
    updated: _containers.RepeatedCompositeFieldContainer[ScheduleName]
    deleted: _containers.RepeatedCompositeFieldContainer[ScheduleName]
    def __init__(self, created: _Optional[_Iterable[_Union[ScheduleName, _Mapping]]] = ..., updated: _Optional[_Iterable[_Union[ScheduleName, _Mapping]]] = ..., deleted: _Optional[_Iterable[_Union[ScheduleName, _Mapping]]] = ...) -> None: ...

class ScheduleName(_message.Message):
    __slots__ = ("queue", "name")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class GetScheduleRequest(_message.Message):
    __slots__ = ("queue", "name")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class GetScheduleResponse(_message.Message):
    __slots__ = ("schedule", "forwarded_to")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    schedule: ScheduleStatus
    forwarded_to: str
    def __init__(self, schedule: _Optional[_Union[ScheduleStatus, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class ListSchedulesRequest(_message.Message):
    __slots__ = ("queue", "page_size", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_size: int
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListSchedulesResponse(_message.Message):
    __slots__ = ("schedules", "next_page_token", "forwarded_to")
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    schedules: _containers.RepeatedCompositeFieldContainer[ScheduleStatus]
    next_page_token: str
    forwarded_to: str
    def __init__(self, schedules: _Optional[_Iterable[_Union[ScheduleStatus, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class PauseScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "note", "author", "etag")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    note: str
    author: str
    etag: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., note: _Optional[str] = ..., author: _Optional[str] = ..., etag: _Optional[str] = ...) -> None: ...

class PauseScheduleResponse(_message.Message):
    __slots__ = ("etag", "forwarded_to")
    ETAG_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    etag: str
    forwarded_to: str
    def __init__(self, etag: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class ResumeScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "etag")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    etag: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., etag: _Optional[str] = ...) -> None: ...

class ResumeScheduleResponse(_message.Message):
    __slots__ = ("etag", "forwarded_to")
    ETAG_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    etag: str
    forwarded_to: str
    def __init__(self, etag: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class RunScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "request_id")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    request_id: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., request_id: _Optional[str] = ...) -> None: ...

class RunScheduleResponse(_message.Message):
    __slots__ = ("task_id", "open_task_id", "forwarded_to")
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    OPEN_TASK_ID_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    task_id: str
    open_task_id: str
    forwarded_to: str
    def __init__(self, task_id: _Optional[str] = ..., open_task_id: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class DeleteScheduleRequest(_message.Message):
    __slots__ = ("queue", "name", "etag")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    etag: str
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., etag: _Optional[str] = ...) -> None: ...

class DeleteScheduleResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class ListSlotsRequest(_message.Message):
    __slots__ = ("queue", "name", "cron", "time_zone", "count")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    cron: str
    time_zone: str
    count: int
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., cron: _Optional[str] = ..., time_zone: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class ListSlotsResponse(_message.Message):
    __slots__ = ("slots", "forwarded_to")
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    slots: _containers.RepeatedCompositeFieldContainer[_timestamp_pb2.Timestamp]
    forwarded_to: str
    def __init__(self, slots: _Optional[_Iterable[_Union[_timestamp_pb2.Timestamp, _Mapping]]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class ListScheduleHistoryRequest(_message.Message):
    __slots__ = ("queue", "name", "limit")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    limit: int
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class ListScheduleHistoryResponse(_message.Message):
    __slots__ = ("slots", "forwarded_to")
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    slots: _containers.RepeatedCompositeFieldContainer[SlotRecord]
    forwarded_to: str
    def __init__(self, slots: _Optional[_Iterable[_Union[SlotRecord, _Mapping]]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class SlotRecord(_message.Message):
    __slots__ = ("number", "slot", "at", "fate", "task_id", "cancelled_task_id", "late_slots", "last_slot", "why")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    FATE_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_TASK_ID_FIELD_NUMBER: _ClassVar[int]
    LATE_SLOTS_FIELD_NUMBER: _ClassVar[int]
    LAST_SLOT_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    number: int
    slot: _timestamp_pb2.Timestamp
    at: _timestamp_pb2.Timestamp
    fate: SlotFate
    task_id: str
    cancelled_task_id: str
    late_slots: int
    last_slot: _timestamp_pb2.Timestamp
    why: str
    def __init__(self, number: _Optional[int] = ..., slot: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., fate: _Optional[_Union[SlotFate, str]] = ..., task_id: _Optional[str] = ..., cancelled_task_id: _Optional[str] = ..., late_slots: _Optional[int] = ..., last_slot: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., why: _Optional[str] = ...) -> None: ...
