from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EventType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENT_TYPE_UNSPECIFIED: _ClassVar[EventType]
    EVENT_TYPE_CREATED: _ClassVar[EventType]
    EVENT_TYPE_LEASED: _ClassVar[EventType]
    EVENT_TYPE_ACKED: _ClassVar[EventType]
    EVENT_TYPE_FAILED: _ClassVar[EventType]
    EVENT_TYPE_DEAD: _ClassVar[EventType]
    EVENT_TYPE_CANCELLED: _ClassVar[EventType]
    EVENT_TYPE_EXPIRED: _ClassVar[EventType]
    EVENT_TYPE_UPDATED: _ClassVar[EventType]
    EVENT_TYPE_REDRIVEN: _ClassVar[EventType]
    EVENT_TYPE_RELEASED: _ClassVar[EventType]

class EventsFrom(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    EVENTS_FROM_UNSPECIFIED: _ClassVar[EventsFrom]
    EVENTS_FROM_EARLIEST: _ClassVar[EventsFrom]
    EVENTS_FROM_NOW: _ClassVar[EventsFrom]
EVENT_TYPE_UNSPECIFIED: EventType
EVENT_TYPE_CREATED: EventType
EVENT_TYPE_LEASED: EventType
EVENT_TYPE_ACKED: EventType
EVENT_TYPE_FAILED: EventType
EVENT_TYPE_DEAD: EventType
EVENT_TYPE_CANCELLED: EventType
EVENT_TYPE_EXPIRED: EventType
EVENT_TYPE_UPDATED: EventType
EVENT_TYPE_REDRIVEN: EventType
EVENT_TYPE_RELEASED: EventType
EVENTS_FROM_UNSPECIFIED: EventsFrom
EVENTS_FROM_EARLIEST: EventsFrom
EVENTS_FROM_NOW: EventsFrom

class Event(_message.Message):
    __slots__ = ("sequence", "time", "task_id", "type", "next_try", "priority", "group", "key", "consumer", "lease_token", "deliveries", "failures", "lease_until", "reason", "resume_token")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    NEXT_TRY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    time: _timestamp_pb2.Timestamp
    task_id: str
    type: EventType
    next_try: _timestamp_pb2.Timestamp
    priority: int
    group: str
    key: str
    consumer: str
    lease_token: int
    deliveries: int
    failures: int
    lease_until: _timestamp_pb2.Timestamp
    reason: str
    resume_token: str
    def __init__(self, sequence: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., task_id: _Optional[str] = ..., type: _Optional[_Union[EventType, str]] = ..., next_try: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., priority: _Optional[int] = ..., group: _Optional[str] = ..., key: _Optional[str] = ..., consumer: _Optional[str] = ..., lease_token: _Optional[int] = ..., deliveries: _Optional[int] = ..., failures: _Optional[int] = ..., lease_until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., reason: _Optional[str] = ..., resume_token: _Optional[str] = ...) -> None: ...

class ListEventsRequest(_message.Message):
    __slots__ = ("queue", "resume_token", "types", "task_id", "page_size", "wait", "last")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TYPES_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    queue: str
    resume_token: str
    types: _containers.RepeatedScalarFieldContainer[EventType]
    task_id: str
    page_size: int
    wait: _duration_pb2.Duration
    last: int
    def __init__(self, queue: _Optional[str] = ..., resume_token: _Optional[str] = ..., types: _Optional[_Iterable[_Union[EventType, str]]] = ..., task_id: _Optional[str] = ..., page_size: _Optional[int] = ..., wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., last: _Optional[int] = ..., **kwargs) -> None: ...

class ListEventsResponse(_message.Message):
    __slots__ = ("events", "resume_token", "more", "forwarded_to")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    resume_token: str
    more: bool
    forwarded_to: str
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., resume_token: _Optional[str] = ..., more: bool = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ("queue", "resume_token", "types", "task_id", "heartbeat")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TYPES_FIELD_NUMBER: _ClassVar[int]
    TASK_ID_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    queue: str
    resume_token: str
    types: _containers.RepeatedScalarFieldContainer[EventType]
    task_id: str
    heartbeat: _duration_pb2.Duration
    def __init__(self, queue: _Optional[str] = ..., resume_token: _Optional[str] = ..., types: _Optional[_Iterable[_Union[EventType, str]]] = ..., task_id: _Optional[str] = ..., heartbeat: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., **kwargs) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ("events", "resume_token", "forwarded_to")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    RESUME_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[Event]
    resume_token: str
    forwarded_to: str
    def __init__(self, events: _Optional[_Iterable[_Union[Event, _Mapping]]] = ..., resume_token: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...
