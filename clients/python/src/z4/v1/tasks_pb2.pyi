from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import field_mask_pb2 as _field_mask_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class OnFailure(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ON_FAILURE_UNSPECIFIED: _ClassVar[OnFailure]
    ON_FAILURE_CANCEL: _ClassVar[OnFailure]
    ON_FAILURE_RUN: _ClassVar[OnFailure]
    ON_FAILURE_WAIT: _ClassVar[OnFailure]

class KeyPolicy(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KEY_POLICY_UNSPECIFIED: _ClassVar[KeyPolicy]
    KEY_POLICY_FAIL: _ClassVar[KeyPolicy]
    KEY_POLICY_KEEP: _ClassVar[KeyPolicy]
    KEY_POLICY_REPLACE: _ClassVar[KeyPolicy]
    KEY_POLICY_DEBOUNCE: _ClassVar[KeyPolicy]
    KEY_POLICY_COALESCE: _ClassVar[KeyPolicy]

class RevocationReason(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REVOCATION_REASON_UNSPECIFIED: _ClassVar[RevocationReason]
    REVOCATION_REASON_CANCELLED: _ClassVar[RevocationReason]
    REVOCATION_REASON_EXPIRED: _ClassVar[RevocationReason]
    REVOCATION_REASON_TIME_LIMIT: _ClassVar[RevocationReason]
    REVOCATION_REASON_LEASE_LOST: _ClassVar[RevocationReason]

class Care(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CARE_UNSPECIFIED: _ClassVar[Care]
    CARE_CONFIRM: _ClassVar[Care]
    CARE_ISOLATE: _ClassVar[Care]

class TaskState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TASK_STATE_UNSPECIFIED: _ClassVar[TaskState]
    TASK_STATE_SCHEDULED: _ClassVar[TaskState]
    TASK_STATE_DUE: _ClassVar[TaskState]
    TASK_STATE_LEASED: _ClassVar[TaskState]
    TASK_STATE_DEAD: _ClassVar[TaskState]
    TASK_STATE_DONE: _ClassVar[TaskState]
    TASK_STATE_CANCELLED: _ClassVar[TaskState]
    TASK_STATE_EXPIRED: _ClassVar[TaskState]
    TASK_STATE_BLOCKED: _ClassVar[TaskState]

class AttemptOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ATTEMPT_OUTCOME_UNSPECIFIED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_RUNNING: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_SUCCEEDED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_FAILED: _ClassVar[AttemptOutcome]
    ATTEMPT_OUTCOME_INTERRUPTED: _ClassVar[AttemptOutcome]

class Obstacle(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    OBSTACLE_UNSPECIFIED: _ClassVar[Obstacle]
    OBSTACLE_FINISHED: _ClassVar[Obstacle]
    OBSTACLE_DEAD: _ClassVar[Obstacle]
    OBSTACLE_LEASED: _ClassVar[Obstacle]
    OBSTACLE_EXPIRING: _ClassVar[Obstacle]
    OBSTACLE_NOT_DUE: _ClassVar[Obstacle]
    OBSTACLE_QUEUE_PAUSED: _ClassVar[Obstacle]
    OBSTACLE_QUEUE_PROBING: _ClassVar[Obstacle]
    OBSTACLE_QUEUE_FULL: _ClassVar[Obstacle]
    OBSTACLE_QUEUE_RATE: _ClassVar[Obstacle]
    OBSTACLE_GROUP_FULL: _ClassVar[Obstacle]
    OBSTACLE_GROUP_SLOWED: _ClassVar[Obstacle]
    OBSTACLE_GROUP_RATE: _ClassVar[Obstacle]
    OBSTACLE_BEHIND: _ClassVar[Obstacle]
    OBSTACLE_NO_CONSUMER: _ClassVar[Obstacle]
    OBSTACLE_NEXT: _ClassVar[Obstacle]
    OBSTACLE_BLOCKED: _ClassVar[Obstacle]
    OBSTACLE_EMPTY: _ClassVar[Obstacle]
    OBSTACLE_GROUPS_HELD: _ClassVar[Obstacle]
ON_FAILURE_UNSPECIFIED: OnFailure
ON_FAILURE_CANCEL: OnFailure
ON_FAILURE_RUN: OnFailure
ON_FAILURE_WAIT: OnFailure
KEY_POLICY_UNSPECIFIED: KeyPolicy
KEY_POLICY_FAIL: KeyPolicy
KEY_POLICY_KEEP: KeyPolicy
KEY_POLICY_REPLACE: KeyPolicy
KEY_POLICY_DEBOUNCE: KeyPolicy
KEY_POLICY_COALESCE: KeyPolicy
REVOCATION_REASON_UNSPECIFIED: RevocationReason
REVOCATION_REASON_CANCELLED: RevocationReason
REVOCATION_REASON_EXPIRED: RevocationReason
REVOCATION_REASON_TIME_LIMIT: RevocationReason
REVOCATION_REASON_LEASE_LOST: RevocationReason
CARE_UNSPECIFIED: Care
CARE_CONFIRM: Care
CARE_ISOLATE: Care
TASK_STATE_UNSPECIFIED: TaskState
TASK_STATE_SCHEDULED: TaskState
TASK_STATE_DUE: TaskState
TASK_STATE_LEASED: TaskState
TASK_STATE_DEAD: TaskState
TASK_STATE_DONE: TaskState
TASK_STATE_CANCELLED: TaskState
TASK_STATE_EXPIRED: TaskState
TASK_STATE_BLOCKED: TaskState
ATTEMPT_OUTCOME_UNSPECIFIED: AttemptOutcome
ATTEMPT_OUTCOME_RUNNING: AttemptOutcome
ATTEMPT_OUTCOME_SUCCEEDED: AttemptOutcome
ATTEMPT_OUTCOME_FAILED: AttemptOutcome
ATTEMPT_OUTCOME_INTERRUPTED: AttemptOutcome
OBSTACLE_UNSPECIFIED: Obstacle
OBSTACLE_FINISHED: Obstacle
OBSTACLE_DEAD: Obstacle
OBSTACLE_LEASED: Obstacle
OBSTACLE_EXPIRING: Obstacle
OBSTACLE_NOT_DUE: Obstacle
OBSTACLE_QUEUE_PAUSED: Obstacle
OBSTACLE_QUEUE_PROBING: Obstacle
OBSTACLE_QUEUE_FULL: Obstacle
OBSTACLE_QUEUE_RATE: Obstacle
OBSTACLE_GROUP_FULL: Obstacle
OBSTACLE_GROUP_SLOWED: Obstacle
OBSTACLE_GROUP_RATE: Obstacle
OBSTACLE_BEHIND: Obstacle
OBSTACLE_NO_CONSUMER: Obstacle
OBSTACLE_NEXT: Obstacle
OBSTACLE_BLOCKED: Obstacle
OBSTACLE_EMPTY: Obstacle
OBSTACLE_GROUPS_HELD: Obstacle

class NewTask(_message.Message):
    __slots__ = ("payload", "metadata", "deliver_at", "delay", "priority", "max_attempts", "retry", "ttl", "request_id", "key", "key_policy", "key_window", "key_max_wait", "time_limit", "keep", "after", "on_failure", "group", "type")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    DELIVER_AT_FIELD_NUMBER: _ClassVar[int]
    DELAY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    KEY_POLICY_FIELD_NUMBER: _ClassVar[int]
    KEY_WINDOW_FIELD_NUMBER: _ClassVar[int]
    KEY_MAX_WAIT_FIELD_NUMBER: _ClassVar[int]
    TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ON_FAILURE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    payload: bytes
    metadata: _containers.ScalarMap[str, str]
    deliver_at: _timestamp_pb2.Timestamp
    delay: _duration_pb2.Duration
    priority: int
    max_attempts: int
    retry: RetryPolicy
    ttl: _duration_pb2.Duration
    request_id: str
    key: str
    key_policy: KeyPolicy
    key_window: _duration_pb2.Duration
    key_max_wait: _duration_pb2.Duration
    time_limit: _duration_pb2.Duration
    keep: _duration_pb2.Duration
    after: _containers.RepeatedScalarFieldContainer[str]
    on_failure: OnFailure
    group: str
    type: str
    def __init__(self, payload: _Optional[bytes] = ..., metadata: _Optional[_Mapping[str, str]] = ..., deliver_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., priority: _Optional[int] = ..., max_attempts: _Optional[int] = ..., retry: _Optional[_Union[RetryPolicy, _Mapping]] = ..., ttl: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., request_id: _Optional[str] = ..., key: _Optional[str] = ..., key_policy: _Optional[_Union[KeyPolicy, str]] = ..., key_window: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., key_max_wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., time_limit: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., keep: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., after: _Optional[_Iterable[str]] = ..., on_failure: _Optional[_Union[OnFailure, str]] = ..., group: _Optional[str] = ..., type: _Optional[str] = ...) -> None: ...

class RetryPolicy(_message.Message):
    __slots__ = ("initial_delay", "max_delay", "multiplier_percent", "jitter_percent")
    INITIAL_DELAY_FIELD_NUMBER: _ClassVar[int]
    MAX_DELAY_FIELD_NUMBER: _ClassVar[int]
    MULTIPLIER_PERCENT_FIELD_NUMBER: _ClassVar[int]
    JITTER_PERCENT_FIELD_NUMBER: _ClassVar[int]
    initial_delay: _duration_pb2.Duration
    max_delay: _duration_pb2.Duration
    multiplier_percent: int
    jitter_percent: int
    def __init__(self, initial_delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., max_delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., multiplier_percent: _Optional[int] = ..., jitter_percent: _Optional[int] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("code", "reason", "message", "retry_delay", "field", "metadata")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    RETRY_DELAY_FIELD_NUMBER: _ClassVar[int]
    FIELD_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    code: int
    reason: str
    message: str
    retry_delay: _duration_pb2.Duration
    field: str
    metadata: _containers.ScalarMap[str, str]
    def __init__(self, code: _Optional[int] = ..., reason: _Optional[str] = ..., message: _Optional[str] = ..., retry_delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., field: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ...) -> None: ...

class ItemError(_message.Message):
    __slots__ = ("index", "failure")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    index: int
    failure: Failure
    def __init__(self, index: _Optional[int] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ...) -> None: ...

class CreateTaskRequest(_message.Message):
    __slots__ = ("queue", "task", "request_id")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    queue: str
    task: NewTask
    request_id: str
    def __init__(self, queue: _Optional[str] = ..., task: _Optional[_Union[NewTask, _Mapping]] = ..., request_id: _Optional[str] = ...) -> None: ...

class CreateTaskResponse(_message.Message):
    __slots__ = ("id", "existed", "forwarded_to")
    ID_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    id: str
    existed: bool
    forwarded_to: str
    def __init__(self, id: _Optional[str] = ..., existed: bool = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class BatchCreateTasksRequest(_message.Message):
    __slots__ = ("queue", "tasks", "request_id")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    queue: str
    tasks: _containers.RepeatedCompositeFieldContainer[NewTask]
    request_id: str
    def __init__(self, queue: _Optional[str] = ..., tasks: _Optional[_Iterable[_Union[NewTask, _Mapping]]] = ..., request_id: _Optional[str] = ...) -> None: ...

class BatchCreateTasksResponse(_message.Message):
    __slots__ = ("ids", "errors", "existed", "forwarded_to")
    IDS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    existed: _containers.RepeatedScalarFieldContainer[int]
    forwarded_to: str
    def __init__(self, ids: _Optional[_Iterable[str]] = ..., errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., existed: _Optional[_Iterable[int]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class PushRequest(_message.Message):
    __slots__ = ("seq", "queue", "tasks", "request_id")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    seq: int
    queue: str
    tasks: _containers.RepeatedCompositeFieldContainer[NewTask]
    request_id: str
    def __init__(self, seq: _Optional[int] = ..., queue: _Optional[str] = ..., tasks: _Optional[_Iterable[_Union[NewTask, _Mapping]]] = ..., request_id: _Optional[str] = ...) -> None: ...

class PushReply(_message.Message):
    __slots__ = ("seq", "ids", "errors", "failure", "existed", "forwarded_to")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    seq: int
    ids: _containers.RepeatedScalarFieldContainer[str]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    failure: Failure
    existed: _containers.RepeatedScalarFieldContainer[int]
    forwarded_to: str
    def __init__(self, seq: _Optional[int] = ..., ids: _Optional[_Iterable[str]] = ..., errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ..., existed: _Optional[_Iterable[int]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class PullRequest(_message.Message):
    __slots__ = ("open", "credit", "settle", "drain", "detach")
    class Open(_message.Message):
        __slots__ = ("queue", "consumer", "lease_duration", "id", "held", "keep_leases", "managed", "machine", "process", "epoch", "task_types")
        QUEUE_FIELD_NUMBER: _ClassVar[int]
        CONSUMER_FIELD_NUMBER: _ClassVar[int]
        LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
        ID_FIELD_NUMBER: _ClassVar[int]
        HELD_FIELD_NUMBER: _ClassVar[int]
        KEEP_LEASES_FIELD_NUMBER: _ClassVar[int]
        MANAGED_FIELD_NUMBER: _ClassVar[int]
        MACHINE_FIELD_NUMBER: _ClassVar[int]
        PROCESS_FIELD_NUMBER: _ClassVar[int]
        EPOCH_FIELD_NUMBER: _ClassVar[int]
        TASK_TYPES_FIELD_NUMBER: _ClassVar[int]
        queue: str
        consumer: str
        lease_duration: _duration_pb2.Duration
        id: str
        held: PullRequest.Leases
        keep_leases: bool
        managed: bool
        machine: str
        process: int
        epoch: int
        task_types: _containers.RepeatedScalarFieldContainer[str]
        def __init__(self, queue: _Optional[str] = ..., consumer: _Optional[str] = ..., lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., id: _Optional[str] = ..., held: _Optional[_Union[PullRequest.Leases, _Mapping]] = ..., keep_leases: bool = ..., managed: bool = ..., machine: _Optional[str] = ..., process: _Optional[int] = ..., epoch: _Optional[int] = ..., task_types: _Optional[_Iterable[str]] = ...) -> None: ...
    class Leases(_message.Message):
        __slots__ = ("tokens",)
        TOKENS_FIELD_NUMBER: _ClassVar[int]
        tokens: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, tokens: _Optional[_Iterable[int]] = ...) -> None: ...
    class Credit(_message.Message):
        __slots__ = ("tasks", "bytes")
        TASKS_FIELD_NUMBER: _ClassVar[int]
        BYTES_FIELD_NUMBER: _ClassVar[int]
        tasks: int
        bytes: int
        def __init__(self, tasks: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...
    class Drain(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Detach(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Settle(_message.Message):
        __slots__ = ("seq", "settlements")
        SEQ_FIELD_NUMBER: _ClassVar[int]
        SETTLEMENTS_FIELD_NUMBER: _ClassVar[int]
        seq: int
        settlements: _containers.RepeatedCompositeFieldContainer[Settlement]
        def __init__(self, seq: _Optional[int] = ..., settlements: _Optional[_Iterable[_Union[Settlement, _Mapping]]] = ...) -> None: ...
    OPEN_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    SETTLE_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    DETACH_FIELD_NUMBER: _ClassVar[int]
    open: PullRequest.Open
    credit: PullRequest.Credit
    settle: PullRequest.Settle
    drain: PullRequest.Drain
    detach: PullRequest.Detach
    def __init__(self, open: _Optional[_Union[PullRequest.Open, _Mapping]] = ..., credit: _Optional[_Union[PullRequest.Credit, _Mapping]] = ..., settle: _Optional[_Union[PullRequest.Settle, _Mapping]] = ..., drain: _Optional[_Union[PullRequest.Drain, _Mapping]] = ..., detach: _Optional[_Union[PullRequest.Detach, _Mapping]] = ...) -> None: ...

class PullReply(_message.Message):
    __slots__ = ("opened", "tasks", "settled", "draining", "revoked", "paused", "crowded")
    class Opened(_message.Message):
        __slots__ = ("consumer", "lease_duration", "id", "forwarded_to")
        CONSUMER_FIELD_NUMBER: _ClassVar[int]
        LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
        ID_FIELD_NUMBER: _ClassVar[int]
        FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
        consumer: str
        lease_duration: _duration_pb2.Duration
        id: str
        forwarded_to: str
        def __init__(self, consumer: _Optional[str] = ..., lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., id: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...
    class Tasks(_message.Message):
        __slots__ = ("tasks",)
        TASKS_FIELD_NUMBER: _ClassVar[int]
        tasks: _containers.RepeatedCompositeFieldContainer[LeasedTask]
        def __init__(self, tasks: _Optional[_Iterable[_Union[LeasedTask, _Mapping]]] = ...) -> None: ...
    class Settled(_message.Message):
        __slots__ = ("seq", "errors", "failure")
        SEQ_FIELD_NUMBER: _ClassVar[int]
        ERRORS_FIELD_NUMBER: _ClassVar[int]
        FAILURE_FIELD_NUMBER: _ClassVar[int]
        seq: int
        errors: _containers.RepeatedCompositeFieldContainer[ItemError]
        failure: Failure
        def __init__(self, seq: _Optional[int] = ..., errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., failure: _Optional[_Union[Failure, _Mapping]] = ...) -> None: ...
    class Draining(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Revoked(_message.Message):
        __slots__ = ("leases",)
        LEASES_FIELD_NUMBER: _ClassVar[int]
        leases: _containers.RepeatedCompositeFieldContainer[Revocation]
        def __init__(self, leases: _Optional[_Iterable[_Union[Revocation, _Mapping]]] = ...) -> None: ...
    class Paused(_message.Message):
        __slots__ = ()
        def __init__(self) -> None: ...
    class Crowded(_message.Message):
        __slots__ = ("spread",)
        SPREAD_FIELD_NUMBER: _ClassVar[int]
        spread: _duration_pb2.Duration
        def __init__(self, spread: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...
    OPENED_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    CROWDED_FIELD_NUMBER: _ClassVar[int]
    opened: PullReply.Opened
    tasks: PullReply.Tasks
    settled: PullReply.Settled
    draining: PullReply.Draining
    revoked: PullReply.Revoked
    paused: PullReply.Paused
    crowded: PullReply.Crowded
    def __init__(self, opened: _Optional[_Union[PullReply.Opened, _Mapping]] = ..., tasks: _Optional[_Union[PullReply.Tasks, _Mapping]] = ..., settled: _Optional[_Union[PullReply.Settled, _Mapping]] = ..., draining: _Optional[_Union[PullReply.Draining, _Mapping]] = ..., revoked: _Optional[_Union[PullReply.Revoked, _Mapping]] = ..., paused: _Optional[_Union[PullReply.Paused, _Mapping]] = ..., crowded: _Optional[_Union[PullReply.Crowded, _Mapping]] = ...) -> None: ...

class Revocation(_message.Message):
    __slots__ = ("token", "reason")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    token: int
    reason: RevocationReason
    def __init__(self, token: _Optional[int] = ..., reason: _Optional[_Union[RevocationReason, str]] = ...) -> None: ...

class LeasedTask(_message.Message):
    __slots__ = ("id", "token", "payload", "metadata", "priority", "deliver_at", "created_at", "lease_until", "deliveries", "failures", "group", "key", "care", "has_time_limit", "type", "is_last_attempt", "interruptions", "expires_soon", "time_limit")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DELIVER_AT_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    CARE_FIELD_NUMBER: _ClassVar[int]
    HAS_TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTIONS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_SOON_FIELD_NUMBER: _ClassVar[int]
    TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    token: int
    payload: bytes
    metadata: _containers.ScalarMap[str, str]
    priority: int
    deliver_at: _timestamp_pb2.Timestamp
    created_at: _timestamp_pb2.Timestamp
    lease_until: _timestamp_pb2.Timestamp
    deliveries: int
    failures: int
    group: str
    key: str
    care: Care
    has_time_limit: bool
    type: str
    is_last_attempt: bool
    interruptions: int
    expires_soon: bool
    time_limit: _duration_pb2.Duration
    def __init__(self, id: _Optional[str] = ..., token: _Optional[int] = ..., payload: _Optional[bytes] = ..., metadata: _Optional[_Mapping[str, str]] = ..., priority: _Optional[int] = ..., deliver_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., created_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., lease_until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., deliveries: _Optional[int] = ..., failures: _Optional[int] = ..., group: _Optional[str] = ..., key: _Optional[str] = ..., care: _Optional[_Union[Care, str]] = ..., has_time_limit: bool = ..., type: _Optional[str] = ..., is_last_attempt: bool = ..., interruptions: _Optional[int] = ..., expires_soon: bool = ..., time_limit: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseTasksRequest(_message.Message):
    __slots__ = ("queue", "consumer", "max_tasks", "max_bytes", "lease_duration", "wait")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    MAX_TASKS_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    queue: str
    consumer: str
    max_tasks: int
    max_bytes: int
    lease_duration: _duration_pb2.Duration
    wait: _duration_pb2.Duration
    def __init__(self, queue: _Optional[str] = ..., consumer: _Optional[str] = ..., max_tasks: _Optional[int] = ..., max_bytes: _Optional[int] = ..., lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class LeaseTasksResponse(_message.Message):
    __slots__ = ("tasks", "forwarded_to")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[LeasedTask]
    forwarded_to: str
    def __init__(self, tasks: _Optional[_Iterable[_Union[LeasedTask, _Mapping]]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Settlement(_message.Message):
    __slots__ = ("id", "token", "ack", "nack", "release", "extend", "ack_with_follow_ups", "run_micros", "log", "retried_error")
    ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    NACK_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    EXTEND_FIELD_NUMBER: _ClassVar[int]
    ACK_WITH_FOLLOW_UPS_FIELD_NUMBER: _ClassVar[int]
    RUN_MICROS_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    RETRIED_ERROR_FIELD_NUMBER: _ClassVar[int]
    id: str
    token: int
    ack: Ack
    nack: Nack
    release: Release
    extend: Extend
    ack_with_follow_ups: Ack
    run_micros: int
    log: str
    retried_error: str
    def __init__(self, id: _Optional[str] = ..., token: _Optional[int] = ..., ack: _Optional[_Union[Ack, _Mapping]] = ..., nack: _Optional[_Union[Nack, _Mapping]] = ..., release: _Optional[_Union[Release, _Mapping]] = ..., extend: _Optional[_Union[Extend, _Mapping]] = ..., ack_with_follow_ups: _Optional[_Union[Ack, _Mapping]] = ..., run_micros: _Optional[int] = ..., log: _Optional[str] = ..., retried_error: _Optional[str] = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ("result", "follow_ups")
    RESULT_FIELD_NUMBER: _ClassVar[int]
    FOLLOW_UPS_FIELD_NUMBER: _ClassVar[int]
    result: bytes
    follow_ups: _containers.RepeatedCompositeFieldContainer[FollowUp]
    def __init__(self, result: _Optional[bytes] = ..., follow_ups: _Optional[_Iterable[_Union[FollowUp, _Mapping]]] = ...) -> None: ...

class FollowUp(_message.Message):
    __slots__ = ("queue", "task")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    queue: str
    task: NewTask
    def __init__(self, queue: _Optional[str] = ..., task: _Optional[_Union[NewTask, _Mapping]] = ...) -> None: ...

class Nack(_message.Message):
    __slots__ = ("delay", "reason", "dead", "slow_group", "stack_trace")
    DELAY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    SLOW_GROUP_FIELD_NUMBER: _ClassVar[int]
    STACK_TRACE_FIELD_NUMBER: _ClassVar[int]
    delay: _duration_pb2.Duration
    reason: str
    dead: bool
    slow_group: _duration_pb2.Duration
    stack_trace: str
    def __init__(self, delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., reason: _Optional[str] = ..., dead: bool = ..., slow_group: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., stack_trace: _Optional[str] = ...) -> None: ...

class Release(_message.Message):
    __slots__ = ("delay", "unstarted")
    DELAY_FIELD_NUMBER: _ClassVar[int]
    UNSTARTED_FIELD_NUMBER: _ClassVar[int]
    delay: _duration_pb2.Duration
    unstarted: bool
    def __init__(self, delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., unstarted: bool = ...) -> None: ...

class Extend(_message.Message):
    __slots__ = ("lease_duration", "progress", "alone")
    LEASE_DURATION_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ALONE_FIELD_NUMBER: _ClassVar[int]
    lease_duration: _duration_pb2.Duration
    progress: str
    alone: bool
    def __init__(self, lease_duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., progress: _Optional[str] = ..., alone: bool = ...) -> None: ...

class SettleRequest(_message.Message):
    __slots__ = ("settlements",)
    SETTLEMENTS_FIELD_NUMBER: _ClassVar[int]
    settlements: _containers.RepeatedCompositeFieldContainer[Settlement]
    def __init__(self, settlements: _Optional[_Iterable[_Union[Settlement, _Mapping]]] = ...) -> None: ...

class SettleResponse(_message.Message):
    __slots__ = ("errors", "forwarded_to")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    forwarded_to: str
    def __init__(self, errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Task(_message.Message):
    __slots__ = ("id", "queue", "state", "payload", "metadata", "priority", "deliver_at", "created_at", "expire_at", "deliveries", "failures", "max_attempts", "retry", "lease_until", "consumer", "token", "last_error", "etag", "key", "progress", "ended_at", "result", "result_bytes", "after", "on_failure", "blockers", "group", "next_try", "dead_since", "payload_hidden", "time_limit", "keep", "interruptions", "type", "started_at", "run_time", "cause", "attempts")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DELIVER_AT_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    EXPIRE_AT_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    LEASE_UNTIL_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ENDED_AT_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    RESULT_BYTES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ON_FAILURE_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    NEXT_TRY_FIELD_NUMBER: _ClassVar[int]
    DEAD_SINCE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    TIME_LIMIT_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTIONS_FIELD_NUMBER: _ClassVar[int]
    TYPE_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    RUN_TIME_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    id: str
    queue: str
    state: TaskState
    payload: bytes
    metadata: _containers.ScalarMap[str, str]
    priority: int
    deliver_at: _timestamp_pb2.Timestamp
    created_at: _timestamp_pb2.Timestamp
    expire_at: _timestamp_pb2.Timestamp
    deliveries: int
    failures: int
    max_attempts: int
    retry: RetryPolicy
    lease_until: _timestamp_pb2.Timestamp
    consumer: str
    token: int
    last_error: str
    etag: str
    key: str
    progress: str
    ended_at: _timestamp_pb2.Timestamp
    result: bytes
    result_bytes: int
    after: _containers.RepeatedScalarFieldContainer[str]
    on_failure: OnFailure
    blockers: int
    group: str
    next_try: _timestamp_pb2.Timestamp
    dead_since: _timestamp_pb2.Timestamp
    payload_hidden: bool
    time_limit: _duration_pb2.Duration
    keep: _duration_pb2.Duration
    interruptions: int
    type: str
    started_at: _timestamp_pb2.Timestamp
    run_time: _duration_pb2.Duration
    cause: str
    attempts: _containers.RepeatedCompositeFieldContainer[Attempt]
    def __init__(self, id: _Optional[str] = ..., queue: _Optional[str] = ..., state: _Optional[_Union[TaskState, str]] = ..., payload: _Optional[bytes] = ..., metadata: _Optional[_Mapping[str, str]] = ..., priority: _Optional[int] = ..., deliver_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., created_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., expire_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., deliveries: _Optional[int] = ..., failures: _Optional[int] = ..., max_attempts: _Optional[int] = ..., retry: _Optional[_Union[RetryPolicy, _Mapping]] = ..., lease_until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., consumer: _Optional[str] = ..., token: _Optional[int] = ..., last_error: _Optional[str] = ..., etag: _Optional[str] = ..., key: _Optional[str] = ..., progress: _Optional[str] = ..., ended_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., result: _Optional[bytes] = ..., result_bytes: _Optional[int] = ..., after: _Optional[_Iterable[str]] = ..., on_failure: _Optional[_Union[OnFailure, str]] = ..., blockers: _Optional[int] = ..., group: _Optional[str] = ..., next_try: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., dead_since: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., payload_hidden: bool = ..., time_limit: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., keep: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., interruptions: _Optional[int] = ..., type: _Optional[str] = ..., started_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., run_time: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., cause: _Optional[str] = ..., attempts: _Optional[_Iterable[_Union[Attempt, _Mapping]]] = ...) -> None: ...

class Attempt(_message.Message):
    __slots__ = ("number", "started_at", "duration", "consumer", "outcome", "error", "stack_trace", "log")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    DURATION_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    STACK_TRACE_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    number: int
    started_at: _timestamp_pb2.Timestamp
    duration: _duration_pb2.Duration
    consumer: str
    outcome: AttemptOutcome
    error: str
    stack_trace: str
    log: str
    def __init__(self, number: _Optional[int] = ..., started_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., duration: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., consumer: _Optional[str] = ..., outcome: _Optional[_Union[AttemptOutcome, str]] = ..., error: _Optional[str] = ..., stack_trace: _Optional[str] = ..., log: _Optional[str] = ...) -> None: ...

class Freshness(_message.Message):
    __slots__ = ("host", "applied", "time")
    HOST_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    host: str
    applied: int
    time: _timestamp_pb2.Timestamp
    def __init__(self, host: _Optional[str] = ..., applied: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class GetTaskRequest(_message.Message):
    __slots__ = ("id", "queue", "key", "stale")
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    id: str
    queue: str
    key: str
    stale: bool
    def __init__(self, id: _Optional[str] = ..., queue: _Optional[str] = ..., key: _Optional[str] = ..., stale: bool = ...) -> None: ...

class GetTaskResponse(_message.Message):
    __slots__ = ("task", "freshness", "forwarded_to")
    TASK_FIELD_NUMBER: _ClassVar[int]
    FRESHNESS_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    task: Task
    freshness: Freshness
    forwarded_to: str
    def __init__(self, task: _Optional[_Union[Task, _Mapping]] = ..., freshness: _Optional[_Union[Freshness, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class WaitTaskRequest(_message.Message):
    __slots__ = ("id", "wait", "was_open")
    ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    WAS_OPEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    wait: _duration_pb2.Duration
    was_open: bool
    def __init__(self, id: _Optional[str] = ..., wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., was_open: bool = ...) -> None: ...

class WaitTaskResponse(_message.Message):
    __slots__ = ("state", "result", "last_error", "result_gone", "result_hidden", "forwarded_to")
    STATE_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    RESULT_GONE_FIELD_NUMBER: _ClassVar[int]
    RESULT_HIDDEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    state: TaskState
    result: bytes
    last_error: str
    result_gone: bool
    result_hidden: bool
    forwarded_to: str
    def __init__(self, state: _Optional[_Union[TaskState, str]] = ..., result: _Optional[bytes] = ..., last_error: _Optional[str] = ..., result_gone: bool = ..., result_hidden: bool = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class FreeKeyRequest(_message.Message):
    __slots__ = ("queue", "key")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    key: str
    def __init__(self, queue: _Optional[str] = ..., key: _Optional[str] = ...) -> None: ...

class FreeKeyResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class ListConsumersRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class ListConsumersResponse(_message.Message):
    __slots__ = ("consumers", "shards_without_leader")
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    SHARDS_WITHOUT_LEADER_FIELD_NUMBER: _ClassVar[int]
    consumers: _containers.RepeatedCompositeFieldContainer[ConsumerInfo]
    shards_without_leader: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, consumers: _Optional[_Iterable[_Union[ConsumerInfo, _Mapping]]] = ..., shards_without_leader: _Optional[_Iterable[int]] = ...) -> None: ...

class ConsumerInfo(_message.Message):
    __slots__ = ("queue", "name", "machine", "process", "address", "user", "connected_at", "held", "tasks", "credit", "draining", "without_stream", "consecutive_failures", "failing")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_AT_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    TASKS_FIELD_NUMBER: _ClassVar[int]
    CREDIT_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_STREAM_FIELD_NUMBER: _ClassVar[int]
    CONSECUTIVE_FAILURES_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    machine: str
    process: int
    address: str
    user: str
    connected_at: _timestamp_pb2.Timestamp
    held: int
    tasks: _containers.RepeatedScalarFieldContainer[str]
    credit: int
    draining: bool
    without_stream: bool
    consecutive_failures: int
    failing: bool
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., machine: _Optional[str] = ..., process: _Optional[int] = ..., address: _Optional[str] = ..., user: _Optional[str] = ..., connected_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., held: _Optional[int] = ..., tasks: _Optional[_Iterable[str]] = ..., credit: _Optional[int] = ..., draining: bool = ..., without_stream: bool = ..., consecutive_failures: _Optional[int] = ..., failing: bool = ...) -> None: ...

class ListTasksRequest(_message.Message):
    __slots__ = ("queue", "state", "to", "page_size", "page_token", "stale", "filter", "include_finished", "order_by", "include_results")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FROM_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_FINISHED_FIELD_NUMBER: _ClassVar[int]
    ORDER_BY_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_RESULTS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    state: TaskState
    to: _timestamp_pb2.Timestamp
    page_size: int
    page_token: str
    stale: bool
    filter: str
    include_finished: bool
    order_by: str
    include_results: bool
    def __init__(self, queue: _Optional[str] = ..., state: _Optional[_Union[TaskState, str]] = ..., to: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., stale: bool = ..., filter: _Optional[str] = ..., include_finished: bool = ..., order_by: _Optional[str] = ..., include_results: bool = ..., **kwargs) -> None: ...

class ListTasksResponse(_message.Message):
    __slots__ = ("tasks", "next_page_token", "freshness", "sorted_among", "is_sample", "forwarded_to")
    TASKS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FRESHNESS_FIELD_NUMBER: _ClassVar[int]
    SORTED_AMONG_FIELD_NUMBER: _ClassVar[int]
    IS_SAMPLE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    tasks: _containers.RepeatedCompositeFieldContainer[Task]
    next_page_token: str
    freshness: Freshness
    sorted_among: int
    is_sample: bool
    forwarded_to: str
    def __init__(self, tasks: _Optional[_Iterable[_Union[Task, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., freshness: _Optional[_Union[Freshness, _Mapping]] = ..., sorted_among: _Optional[int] = ..., is_sample: bool = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class CancelTasksRequest(_message.Message):
    __slots__ = ("ids", "queue", "keys", "etags", "selection")
    IDS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ETAGS_FIELD_NUMBER: _ClassVar[int]
    SELECTION_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    queue: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    etags: _containers.RepeatedScalarFieldContainer[str]
    selection: Selection
    def __init__(self, ids: _Optional[_Iterable[str]] = ..., queue: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ..., etags: _Optional[_Iterable[str]] = ..., selection: _Optional[_Union[Selection, _Mapping]] = ...) -> None: ...

class CancelTasksResponse(_message.Message):
    __slots__ = ("errors", "matched", "forwarded_to")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MATCHED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    matched: Matched
    forwarded_to: str
    def __init__(self, errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., matched: _Optional[_Union[Matched, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Queue(_message.Message):
    __slots__ = ("name", "shard", "waiting", "leased", "dead", "oldest_due_at", "finished")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SHARD_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    OLDEST_DUE_AT_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    name: str
    shard: int
    waiting: int
    leased: int
    dead: int
    oldest_due_at: _timestamp_pb2.Timestamp
    finished: int
    def __init__(self, name: _Optional[str] = ..., shard: _Optional[int] = ..., waiting: _Optional[int] = ..., leased: _Optional[int] = ..., dead: _Optional[int] = ..., oldest_due_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., finished: _Optional[int] = ...) -> None: ...

class ListQueuesRequest(_message.Message):
    __slots__ = ("page_size", "page_token", "shards", "prefix")
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    page_size: int
    page_token: str
    shards: _containers.RepeatedScalarFieldContainer[int]
    prefix: str
    def __init__(self, page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., shards: _Optional[_Iterable[int]] = ..., prefix: _Optional[str] = ...) -> None: ...

class ListQueuesResponse(_message.Message):
    __slots__ = ("queues", "next_page_token", "forwarded_to")
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    queues: _containers.RepeatedCompositeFieldContainer[Queue]
    next_page_token: str
    forwarded_to: str
    def __init__(self, queues: _Optional[_Iterable[_Union[Queue, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class GetQueueRequest(_message.Message):
    __slots__ = ("queue",)
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    def __init__(self, queue: _Optional[str] = ...) -> None: ...

class GetQueueResponse(_message.Message):
    __slots__ = ("queue", "forwarded_to")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    queue: Queue
    forwarded_to: str
    def __init__(self, queue: _Optional[_Union[Queue, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Selection(_message.Message):
    __slots__ = ("queue", "filter", "dry_run", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    filter: str
    dry_run: bool
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., filter: _Optional[str] = ..., dry_run: bool = ..., page_token: _Optional[str] = ...) -> None: ...

class Matched(_message.Message):
    __slots__ = ("changed", "skipped", "next_page_token")
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    changed: int
    skipped: int
    next_page_token: str
    def __init__(self, changed: _Optional[int] = ..., skipped: _Optional[int] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class TaskUpdate(_message.Message):
    __slots__ = ("deliver_at", "delay", "priority", "payload", "metadata")
    class MetadataEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DELIVER_AT_FIELD_NUMBER: _ClassVar[int]
    DELAY_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    deliver_at: _timestamp_pb2.Timestamp
    delay: _duration_pb2.Duration
    priority: int
    payload: bytes
    metadata: _containers.ScalarMap[str, str]
    def __init__(self, deliver_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., delay: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., priority: _Optional[int] = ..., payload: _Optional[bytes] = ..., metadata: _Optional[_Mapping[str, str]] = ...) -> None: ...

class UpdateTaskRequest(_message.Message):
    __slots__ = ("id", "update", "update_mask", "etag", "queue", "key")
    ID_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_MASK_FIELD_NUMBER: _ClassVar[int]
    ETAG_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    id: str
    update: TaskUpdate
    update_mask: _field_mask_pb2.FieldMask
    etag: str
    queue: str
    key: str
    def __init__(self, id: _Optional[str] = ..., update: _Optional[_Union[TaskUpdate, _Mapping]] = ..., update_mask: _Optional[_Union[_field_mask_pb2.FieldMask, _Mapping]] = ..., etag: _Optional[str] = ..., queue: _Optional[str] = ..., key: _Optional[str] = ...) -> None: ...

class UpdateTaskResponse(_message.Message):
    __slots__ = ("etag", "next_try", "forwarded_to")
    ETAG_FIELD_NUMBER: _ClassVar[int]
    NEXT_TRY_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    etag: str
    next_try: _timestamp_pb2.Timestamp
    forwarded_to: str
    def __init__(self, etag: _Optional[str] = ..., next_try: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class UpdateTasksRequest(_message.Message):
    __slots__ = ("selection", "update", "update_mask")
    SELECTION_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_MASK_FIELD_NUMBER: _ClassVar[int]
    selection: Selection
    update: TaskUpdate
    update_mask: _field_mask_pb2.FieldMask
    def __init__(self, selection: _Optional[_Union[Selection, _Mapping]] = ..., update: _Optional[_Union[TaskUpdate, _Mapping]] = ..., update_mask: _Optional[_Union[_field_mask_pb2.FieldMask, _Mapping]] = ...) -> None: ...

class UpdateTasksResponse(_message.Message):
    __slots__ = ("matched", "forwarded_to")
    MATCHED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    matched: Matched
    forwarded_to: str
    def __init__(self, matched: _Optional[_Union[Matched, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class RunTasksRequest(_message.Message):
    __slots__ = ("ids", "etags", "selection", "queue", "keys")
    IDS_FIELD_NUMBER: _ClassVar[int]
    ETAGS_FIELD_NUMBER: _ClassVar[int]
    SELECTION_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    etags: _containers.RepeatedScalarFieldContainer[str]
    selection: Selection
    queue: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ..., etags: _Optional[_Iterable[str]] = ..., selection: _Optional[_Union[Selection, _Mapping]] = ..., queue: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ...) -> None: ...

class RunTasksResponse(_message.Message):
    __slots__ = ("errors", "matched", "forwarded_to")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MATCHED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    matched: Matched
    forwarded_to: str
    def __init__(self, errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., matched: _Optional[_Union[Matched, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class RedriveTasksRequest(_message.Message):
    __slots__ = ("ids", "etags", "selection", "rate", "delays", "queue", "keys")
    IDS_FIELD_NUMBER: _ClassVar[int]
    ETAGS_FIELD_NUMBER: _ClassVar[int]
    SELECTION_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    DELAYS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    etags: _containers.RepeatedScalarFieldContainer[str]
    selection: Selection
    rate: float
    delays: _containers.RepeatedCompositeFieldContainer[_duration_pb2.Duration]
    queue: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ..., etags: _Optional[_Iterable[str]] = ..., selection: _Optional[_Union[Selection, _Mapping]] = ..., rate: _Optional[float] = ..., delays: _Optional[_Iterable[_Union[_duration_pb2.Duration, _Mapping]]] = ..., queue: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ...) -> None: ...

class RedriveTasksResponse(_message.Message):
    __slots__ = ("errors", "matched", "forwarded_to")
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MATCHED_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    errors: _containers.RepeatedCompositeFieldContainer[ItemError]
    matched: Matched
    forwarded_to: str
    def __init__(self, errors: _Optional[_Iterable[_Union[ItemError, _Mapping]]] = ..., matched: _Optional[_Union[Matched, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class Explanation(_message.Message):
    __slots__ = ("obstacle", "because", "remedy", "until", "since", "consumer", "leased", "limit", "serial", "tasks_ahead", "groups_ahead", "served_priority", "note", "author", "last_error", "state", "group", "queue", "consumers", "waiting_consumers", "groups_full", "groups_slowed", "groups_rate", "blockers", "blockers_left", "task")
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    BECAUSE_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    LEASED_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SERIAL_FIELD_NUMBER: _ClassVar[int]
    TASKS_AHEAD_FIELD_NUMBER: _ClassVar[int]
    GROUPS_AHEAD_FIELD_NUMBER: _ClassVar[int]
    SERVED_PRIORITY_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    WAITING_CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FULL_FIELD_NUMBER: _ClassVar[int]
    GROUPS_SLOWED_FIELD_NUMBER: _ClassVar[int]
    GROUPS_RATE_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    BLOCKERS_LEFT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    obstacle: Obstacle
    because: str
    remedy: str
    until: _timestamp_pb2.Timestamp
    since: _timestamp_pb2.Timestamp
    consumer: str
    leased: int
    limit: int
    serial: bool
    tasks_ahead: int
    groups_ahead: int
    served_priority: int
    note: str
    author: str
    last_error: str
    state: TaskState
    group: str
    queue: str
    consumers: int
    waiting_consumers: int
    groups_full: int
    groups_slowed: int
    groups_rate: int
    blockers: _containers.RepeatedScalarFieldContainer[str]
    blockers_left: int
    task: str
    def __init__(self, obstacle: _Optional[_Union[Obstacle, str]] = ..., because: _Optional[str] = ..., remedy: _Optional[str] = ..., until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., since: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., consumer: _Optional[str] = ..., leased: _Optional[int] = ..., limit: _Optional[int] = ..., serial: bool = ..., tasks_ahead: _Optional[int] = ..., groups_ahead: _Optional[int] = ..., served_priority: _Optional[int] = ..., note: _Optional[str] = ..., author: _Optional[str] = ..., last_error: _Optional[str] = ..., state: _Optional[_Union[TaskState, str]] = ..., group: _Optional[str] = ..., queue: _Optional[str] = ..., consumers: _Optional[int] = ..., waiting_consumers: _Optional[int] = ..., groups_full: _Optional[int] = ..., groups_slowed: _Optional[int] = ..., groups_rate: _Optional[int] = ..., blockers: _Optional[_Iterable[str]] = ..., blockers_left: _Optional[int] = ..., task: _Optional[str] = ...) -> None: ...

class ExplainTaskRequest(_message.Message):
    __slots__ = ("id", "queue", "key")
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    id: str
    queue: str
    key: str
    def __init__(self, id: _Optional[str] = ..., queue: _Optional[str] = ..., key: _Optional[str] = ...) -> None: ...

class ExplainTaskResponse(_message.Message):
    __slots__ = ("explanation", "forwarded_to")
    EXPLANATION_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    explanation: Explanation
    forwarded_to: str
    def __init__(self, explanation: _Optional[_Union[Explanation, _Mapping]] = ..., forwarded_to: _Optional[str] = ...) -> None: ...
