from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import field_mask_pb2 as _field_mask_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from z4.v1 import tasks_pb2 as _tasks_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class PurgeState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    PURGE_STATE_UNSPECIFIED: _ClassVar[PurgeState]
    PURGE_STATE_WAITING: _ClassVar[PurgeState]
    PURGE_STATE_LEASED: _ClassVar[PurgeState]
    PURGE_STATE_DEAD: _ClassVar[PurgeState]
    PURGE_STATE_FINISHED: _ClassVar[PurgeState]
PURGE_STATE_UNSPECIFIED: PurgeState
PURGE_STATE_WAITING: PurgeState
PURGE_STATE_LEASED: PurgeState
PURGE_STATE_DEAD: PurgeState
PURGE_STATE_FINISHED: PurgeState

class QueueSettings(_message.Message):
    __slots__ = ("lease_duration", "retry", "max_attempts", "non_retryable_reasons", "retention", "default_ttl", "default_priority", "max_backlog", "rate", "concurrency", "groups", "ageing", "breaker", "events_kept", "time_limit", "dead_retention", "dead_letter_queue", "retroactive", "labels", "webhook", "webhook_hosts", "webhook_timeout", "webhook_secret", "webhook_headers", "takeover_delay", "latency_target", "tolerated_failure_percent")
    LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    NON_RETRYABLE_REASONS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_TTL_FIELD_NUMBER: _ClassVar[int]
    DEFAULT_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    MAX_BACKLOG_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    AGEING_FIELD_NUMBER: _ClassVar[int]
    BREAKER_FIELD_NUMBER: _ClassVar[int]
    EVENTS_KEPT_FIELD_NUMBER: _ClassVar[int]
    TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    DEAD_RETENTION_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_QUEUE_FIELD_NUMBER: _ClassVar[int]
    RETROACTIVE_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    WEBHOOK_FIELD_NUMBER: _ClassVar[int]
    WEBHOOK_HOSTS_FIELD_NUMBER: _ClassVar[int]
    WEBHOOK_TIMEOUT_FIELD_NUMBER: _ClassVar[int]
    WEBHOOK_SECRET_FIELD_NUMBER: _ClassVar[int]
    WEBHOOK_HEADERS_FIELD_NUMBER: _ClassVar[int]
    TAKEOVER_DELAY_FIELD_NUMBER: _ClassVar[int]
    LATENCY_TARGET_FIELD_NUMBER: _ClassVar[int]
    TOLERATED_FAILURE_PERCENT_FIELD_NUMBER: _ClassVar[int]
    lease_duration: _duration_pb2.Duration
    retry: _tasks_pb2.RetryPolicy
    max_attempts: int
    non_retryable_reasons: ReasonList
    retention: Retention
    default_ttl: _duration_pb2.Duration
    default_priority: int
    max_backlog: int
    rate: Rate
    concurrency: int
    groups: GroupSettings
    ageing: _duration_pb2.Duration
    breaker: Breaker
    events_kept: int
    time_limit: _duration_pb2.Duration
    dead_retention: _duration_pb2.Duration
    dead_letter_queue: str
    retroactive: bool
    labels: Labels
    webhook: str
    webhook_hosts: str
    webhook_timeout: _duration_pb2.Duration
    webhook_secret: str
    webhook_headers: str
    takeover_delay: _duration_pb2.Duration
    latency_target: _duration_pb2.Duration
    tolerated_failure_percent: int
    def __init__(self, lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., retry: _Optional[_Union[_tasks_pb2.RetryPolicy, _Mapping]] = ..., max_attempts: _Optional[int] = ..., non_retryable_reasons: _Optional[_Union[ReasonList, _Mapping]] = ..., retention: _Optional[_Union[Retention, _Mapping]] = ..., default_ttl: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., default_priority: _Optional[int] = ..., max_backlog: _Optional[int] = ..., rate: _Optional[_Union[Rate, _Mapping]] = ..., concurrency: _Optional[int] = ..., groups: _Optional[_Union[GroupSettings, _Mapping]] = ..., ageing: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., breaker: _Optional[_Union[Breaker, _Mapping]] = ..., events_kept: _Optional[int] = ..., time_limit: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., dead_retention: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., dead_letter_queue: _Optional[str] = ..., retroactive: bool = ..., labels: _Optional[_Union[Labels, _Mapping]] = ..., webhook: _Optional[str] = ..., webhook_hosts: _Optional[str] = ..., webhook_timeout: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., webhook_secret: _Optional[str] = ..., webhook_headers: _Optional[str] = ..., takeover_delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., latency_target: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., tolerated_failure_percent: _Optional[int] = ...) -> None: ...

class Labels(_message.Message):
    __slots__ = ("pairs",)
    class PairsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PAIRS_FIELD_NUMBER: _ClassVar[int]
    pairs: _containers.ScalarMap[str, str]
    def __init__(self, pairs: _Optional[_Mapping[str, str]] = ...) -> None: ...

class ReasonList(_message.Message):
    __slots__ = ("reasons",)
    REASONS_FIELD_NUMBER: _ClassVar[int]
    reasons: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, reasons: _Optional[_Iterable[str]] = ...) -> None: ...

class Retention(_message.Message):
    __slots__ = ("age", "count")
    AGE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    age: _duration_pb2.Duration
    count: int
    def __init__(self, age: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., count: _Optional[int] = ...) -> None: ...

class Rate(_message.Message):
    __slots__ = ("per_second", "burst")
    PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    BURST_FIELD_NUMBER: _ClassVar[int]
    per_second: float
    burst: int
    def __init__(self, per_second: _Optional[float] = ..., burst: _Optional[int] = ...) -> None: ...

class GroupSettings(_message.Message):
    __slots__ = ("concurrency", "rate", "weight", "serial")
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    concurrency: int
    rate: Rate
    weight: int
    serial: bool
    def __init__(self, concurrency: _Optional[int] = ..., rate: _Optional[_Union[Rate, _Mapping]] = ..., weight: _Optional[int] = ..., serial: bool = ...) -> None: ...

class Breaker(_message.Message):
    __slots__ = ("min_deliveries", "failure_percent", "window", "cool_down")
    MIN_DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    FAILURE_PERCENT_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FIELD_NUMBER: _ClassVar[int]
    COOL_DOWN_FIELD_NUMBER: _ClassVar[int]
    min_deliveries: int
    failure_percent: int
    window: _duration_pb2.Duration
    cool_down: _duration_pb2.Duration
    def __init__(self, min_deliveries: _Optional[int] = ..., failure_percent: _Optional[int] = ..., window: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., cool_down: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class CreateQueueRequest(_message.Message):
    __slots__ = ("queue", "settings")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    settings: QueueSettings
    def __init__(self, queue: _Optional[str] = ..., settings: _Optional[_Union[QueueSettings, _Mapping]] = ...) -> None: ...

class CreateQueueResponse(_message.Message):
    __slots__ = ("config", "forwarded_to")
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    config: QueueConfig
    forwarded_to: str
    def __init__(self, config: _Optional[_Union[QueueConfig, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class UpdateQueueRequest(_message.Message):
    __slots__ = ("queue", "settings", "update_mask", "etag", "allow_missing")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_MASK_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    ALLOW_MISSING_FIELD_NUMBER: _ClassVar[int]
    queue: str
    settings: QueueSettings
    update_mask: _field_mask_pb2.FieldMask
    etag: str
    allow_missing: bool
    def __init__(self, queue: _Optional[str] = ..., settings: _Optional[_Union[QueueSettings, _Mapping]] = ..., update_mask: _Optional[_Union[_field_mask_pb2.FieldMask, _Mapping]] = ..., etag: _Optional[str] = ..., allow_missing: bool = ...) -> None: ...

class UpdateQueueResponse(_message.Message):
    __slots__ = ("config", "forwarded_to")
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    config: QueueConfig
    forwarded_to: str
    def __init__(self, config: _Optional[_Union[QueueConfig, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class DeleteQueueRequest(_message.Message):
    __slots__ = ("queue", "etag")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    queue: str
    etag: str
    def __init__(self, queue: _Optional[str] = ..., etag: _Optional[str] = ...) -> None: ...

class DeleteQueueResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class QueueConfig(_message.Message):
    __slots__ = ("queue", "settings", "effective", "sources", "etag", "pause")
    class SourcesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    EFFECTIVE_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    settings: QueueSettings
    effective: QueueSettings
    sources: _containers.ScalarMap[str, str]
    etag: str
    pause: Pause
    def __init__(self, queue: _Optional[str] = ..., settings: _Optional[_Union[QueueSettings, _Mapping]] = ..., effective: _Optional[_Union[QueueSettings, _Mapping]] = ..., sources: _Optional[_Mapping[str, str]] = ..., etag: _Optional[str] = ..., pause: _Optional[_Union[Pause, _Mapping]] = ...) -> None: ...

class Pause(_message.Message):
    __slots__ = ("note", "author", "at", "until")
    NOTE_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    note: str
    author: str
    at: _timestamp_pb2.Timestamp
    until: _timestamp_pb2.Timestamp
    def __init__(self, note: _Optional[str] = ..., author: _Optional[str] = ..., at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class GetQueueSettingsRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetQueueSettingsResponse(_message.Message):
    __slots__ = ("config", "forwarded_to")
    CONFIG_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    config: QueueConfig
    forwarded_to: str
    def __init__(self, config: _Optional[_Union[QueueConfig, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class PauseQueueRequest(_message.Message):
    __slots__ = ("queue", "note", "author")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    queue: str
    note: str
    author: str
    def __init__(self, queue: _Optional[str] = ..., note: _Optional[str] = ..., author: _Optional[str] = ...) -> None: ...

class PauseQueueResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class ResumeQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class ResumeQueueResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class PurgeQueueRequest(_message.Message):
    __slots__ = ("queue", "states", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    states: _containers.RepeatedScalarFieldContainer[PurgeState]
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., states: _Optional[_Iterable[_Union[PurgeState, str]]] = ..., page_token: _Optional[str] = ...) -> None: ...

class PurgeQueueResponse(_message.Message):
    __slots__ = ("purged", "next_page_token", "forwarded_to")
    PURGED_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    purged: int
    next_page_token: str
    forwarded_to: str
    def __init__(self, purged: _Optional[int] = ..., next_page_token: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class GetQueueStatsRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetQueueStatsResponse(_message.Message):
    __slots__ = ("stats", "forwarded_to")
    STATS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    stats: QueueStats
    forwarded_to: str
    def __init__(self, stats: _Optional[_Union[QueueStats, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class ListQueueStatsRequest(_message.Message):
    __slots__ = ("page_size", "page_token", "shards")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., shards: _Optional[_Iterable[int]] = ...) -> None: ...

class ListQueueStatsResponse(_message.Message):
    __slots__ = ("queues", "next_page_token", "shards_without_leader", "forwarded_to")
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SHARDS_WITHOUT_LEADER_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    queues: _containers.RepeatedCompositeFieldContainer[QueueStatus]
    next_page_token: str
    shards_without_leader: _containers.RepeatedScalarFieldContainer[int]
    forwarded_to: str
    def __init__(self, queues: _Optional[_Iterable[_Union[QueueStatus, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., shards_without_leader: _Optional[_Iterable[int]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class QueueStatus(_message.Message):
    __slots__ = ("queue", "shard", "stats", "pause")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    STATS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    shard: int
    stats: QueueStats
    pause: Pause
    def __init__(self, queue: _Optional[str] = ..., shard: _Optional[int] = ..., stats: _Optional[_Union[QueueStats, _Mapping]] = ..., pause: _Optional[_Union[Pause, _Mapping]] = ...) -> None: ...

class QueueStats(_message.Message):
    __slots__ = ("waiting", "due", "leased", "dead", "finished", "oldest_due_at", "due_in_1m", "due_in_5m", "due_in_60m", "created_total", "deliveries_total", "acked_total", "failed_total", "lease_expired_total", "expired_total", "cancelled_total", "created_per_second", "delivered_per_second", "acked_per_second", "redelivered_total", "blocked", "recent", "moving")
    WAITING_FIELD_NUMBER: _ClassVar[int]
    DUE_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    OLDEST_DUE_AT_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_1M_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_5M_FIELD_NUMBER: _ClassVar[int]
    DUE_IN_60M_FIELD_NUMBER: _ClassVar[int]
    CREATED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_TOTAL_FIELD_NUMBER: _ClassVar[int]
    ACKED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    FAILED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    LEASE_EXPIRED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    CREATED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    DELIVERED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    ACKED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    REDELIVERED_TOTAL_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    RECENT_FIELD_NUMBER: _ClassVar[int]
    MOVING_FIELD_NUMBER: _ClassVar[int]
    waiting: int
    due: int
    leased: int
    dead: int
    finished: int
    oldest_due_at: _timestamp_pb2.Timestamp
    due_in_1m: int
    due_in_5m: int
    due_in_60m: int
    created_total: int
    deliveries_total: int
    acked_total: int
    failed_total: int
    lease_expired_total: int
    expired_total: int
    cancelled_total: int
    created_per_second: float
    delivered_per_second: float
    acked_per_second: float
    redelivered_total: int
    blocked: int
    recent: int
    moving: int
    def __init__(self, waiting: _Optional[int] = ..., due: _Optional[int] = ..., leased: _Optional[int] = ..., dead: _Optional[int] = ..., finished: _Optional[int] = ..., oldest_due_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., due_in_1m: _Optional[int] = ..., due_in_5m: _Optional[int] = ..., due_in_60m: _Optional[int] = ..., created_total: _Optional[int] = ..., deliveries_total: _Optional[int] = ..., acked_total: _Optional[int] = ..., failed_total: _Optional[int] = ..., lease_expired_total: _Optional[int] = ..., expired_total: _Optional[int] = ..., cancelled_total: _Optional[int] = ..., created_per_second: _Optional[float] = ..., delivered_per_second: _Optional[float] = ..., acked_per_second: _Optional[float] = ..., redelivered_total: _Optional[int] = ..., blocked: _Optional[int] = ..., recent: _Optional[int] = ..., moving: _Optional[int] = ...) -> None: ...

class Policy(_message.Message):
    __slots__ = ("pattern", "settings")
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    pattern: str
    settings: QueueSettings
    def __init__(self, pattern: _Optional[str] = ..., settings: _Optional[_Union[QueueSettings, _Mapping]] = ...) -> None: ...

class SetPolicyRequest(_message.Message):
    __slots__ = ("policy",)
    POLICY_FIELD_NUMBER: _ClassVar[int]
    policy: Policy
    def __init__(self, policy: _Optional[_Union[Policy, _Mapping]] = ...) -> None: ...

class SetPolicyResponse(_message.Message):
    __slots__ = ("policy",)
    POLICY_FIELD_NUMBER: _ClassVar[int]
    policy: Policy
    def __init__(self, policy: _Optional[_Union[Policy, _Mapping]] = ...) -> None: ...

class DeletePolicyRequest(_message.Message):
    __slots__ = ("pattern",)
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    pattern: str
    def __init__(self, pattern: _Optional[str] = ...) -> None: ...

class DeletePolicyResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListPoliciesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListPoliciesResponse(_message.Message):
    __slots__ = ("policies", "version")
    POLICIES_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    policies: _containers.RepeatedCompositeFieldContainer[Policy]
    version: int
    def __init__(self, policies: _Optional[_Iterable[_Union[Policy, _Mapping]]] = ..., version: _Optional[int] = ...) -> None: ...

class ExplainQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class ExplainQueueResponse(_message.Message):
    __slots__ = ("obstacles", "consumers", "waiting_consumers", "forwarded_to")
    OBSTACLES_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    WAITING_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    obstacles: _containers.RepeatedCompositeFieldContainer[_tasks_pb2.Explanation]
    consumers: int
    waiting_consumers: int
    forwarded_to: str
    def __init__(self, obstacles: _Optional[_Iterable[_Union[_tasks_pb2.Explanation, _Mapping]]] = ..., consumers: _Optional[int] = ..., waiting_consumers: _Optional[int] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("name", "waiting", "leased", "first_due_at", "blocked_until", "settings", "effective")
    NAME_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    FIRST_DUE_AT_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_UNTIL_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    EFFECTIVE_FIELD_NUMBER: _ClassVar[int]
    name: str
    waiting: int
    leased: int
    first_due_at: _timestamp_pb2.Timestamp
    blocked_until: _timestamp_pb2.Timestamp
    settings: GroupSettings
    effective: GroupSettings
    def __init__(self, name: _Optional[str] = ..., waiting: _Optional[int] = ..., leased: _Optional[int] = ..., first_due_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., blocked_until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., effective: _Optional[_Union[GroupSettings, _Mapping]] = ...) -> None: ...

class SetGroupRequest(_message.Message):
    __slots__ = ("queue", "group", "settings", "update_mask")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    UPDATE_MASK_FIELD_NUMBER: _ClassVar[int]
    queue: str
    group: str
    settings: GroupSettings
    update_mask: _field_mask_pb2.FieldMask
    def __init__(self, queue: _Optional[str] = ..., group: _Optional[str] = ..., settings: _Optional[_Union[GroupSettings, _Mapping]] = ..., update_mask: _Optional[_Union[_field_mask_pb2.FieldMask, _Mapping]] = ...) -> None: ...

class SetGroupResponse(_message.Message):
    __slots__ = ("group", "forwarded_to")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    group: Group
    forwarded_to: str
    def __init__(self, group: _Optional[_Union[Group, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class GetGroupRequest(_message.Message):
    __slots__ = ("queue", "group")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    queue: str
    group: str
    def __init__(self, queue: _Optional[str] = ..., group: _Optional[str] = ...) -> None: ...

class GetGroupResponse(_message.Message):
    __slots__ = ("group", "forwarded_to")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    group: Group
    forwarded_to: str
    def __init__(self, group: _Optional[_Union[Group, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class ListGroupsRequest(_message.Message):
    __slots__ = ("queue", "page_size", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_size: int
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListGroupsResponse(_message.Message):
    __slots__ = ("groups", "next_page_token", "forwarded_to")
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[Group]
    next_page_token: str
    forwarded_to: str
    def __init__(self, groups: _Optional[_Iterable[_Union[Group, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...
