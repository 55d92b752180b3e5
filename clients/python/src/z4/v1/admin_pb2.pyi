from google.protobuf import duration_pb2 as _duration_pb2
from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReplicaRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPLICA_ROLE_UNSPECIFIED: _ClassVar[ReplicaRole]
    REPLICA_ROLE_VOTER: _ClassVar[ReplicaRole]
    REPLICA_ROLE_LEARNER: _ClassVar[ReplicaRole]
    REPLICA_ROLE_LEAVING: _ClassVar[ReplicaRole]
REPLICA_ROLE_UNSPECIFIED: ReplicaRole
REPLICA_ROLE_VOTER: ReplicaRole
REPLICA_ROLE_LEARNER: ReplicaRole
REPLICA_ROLE_LEAVING: ReplicaRole

class InfoRequest(_message.Message):
    __slots__ = ("without_shards", "addresses_only")
    WITHOUT_SHARDS_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_ONLY_FIELD_NUMBER: _ClassVar[int]
    without_shards: bool
    addresses_only: bool
    def __init__(self, without_shards: bool = ..., addresses_only: bool = ...) -> None: ...

class InfoResponse(_message.Message):
    __slots__ = ("server_id", "leader_address", "members", "cluster_name", "cluster_id", "shards", "version", "uptime", "grace", "life", "backed_up_at")
    SERVER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_NAME_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UPTIME_FIELD_NUMBER: _ClassVar[int]
    GRACE_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    BACKED_UP_AT_FIELD_NUMBER: _ClassVar[int]
    server_id: str
    leader_address: str
    members: _containers.RepeatedCompositeFieldContainer[Member]
    cluster_name: str
    cluster_id: str
    shards: _containers.RepeatedCompositeFieldContainer[Shard]
    version: str
    uptime: _duration_pb2.Duration
    grace: _duration_pb2.Duration
    life: str
    backed_up_at: _timestamp_pb2.Timestamp
    def __init__(self, server_id: _Optional[str] = ..., leader_address: _Optional[str] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., cluster_name: _Optional[str] = ..., cluster_id: _Optional[str] = ..., shards: _Optional[_Iterable[_Union[Shard, _Mapping]]] = ..., version: _Optional[str] = ..., uptime: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., grace: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ..., life: _Optional[str] = ..., backed_up_at: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("id", "address", "service_address", "role", "leader", "draining", "silent", "tags", "kinds", "liveness", "learner", "standby", "standby_lag_ms")
    class TagsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SERVICE_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    TAGS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    LIVENESS_FIELD_NUMBER: _ClassVar[int]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FIELD_NUMBER: _ClassVar[int]
    STANDBY_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    address: str
    service_address: str
    role: ReplicaRole
    leader: bool
    draining: bool
    silent: bool
    tags: _containers.ScalarMap[str, str]
    kinds: _containers.RepeatedScalarFieldContainer[str]
    liveness: str
    learner: bool
    standby: bool
    standby_lag_ms: int
    def __init__(self, id: _Optional[str] = ..., address: _Optional[str] = ..., service_address: _Optional[str] = ..., role: _Optional[_Union[ReplicaRole, str]] = ..., leader: bool = ..., draining: bool = ..., silent: bool = ..., tags: _Optional[_Mapping[str, str]] = ..., kinds: _Optional[_Iterable[str]] = ..., liveness: _Optional[str] = ..., learner: bool = ..., standby: bool = ..., standby_lag_ms: _Optional[int] = ...) -> None: ...

class Shard(_message.Message):
    __slots__ = ("id", "leader", "term", "commit", "applied", "last_index", "digest", "replica", "role", "digests")
    ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    id: int
    leader: str
    term: int
    commit: int
    applied: int
    last_index: int
    digest: str
    replica: int
    role: ReplicaRole
    digests: _containers.RepeatedCompositeFieldContainer[StateDigest]
    def __init__(self, id: _Optional[int] = ..., leader: _Optional[str] = ..., term: _Optional[int] = ..., commit: _Optional[int] = ..., applied: _Optional[int] = ..., last_index: _Optional[int] = ..., digest: _Optional[str] = ..., replica: _Optional[int] = ..., role: _Optional[_Union[ReplicaRole, str]] = ..., digests: _Optional[_Iterable[_Union[StateDigest, _Mapping]]] = ...) -> None: ...

class StateDigest(_message.Message):
    __slots__ = ("index", "digest")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    index: int
    digest: str
    def __init__(self, index: _Optional[int] = ..., digest: _Optional[str] = ...) -> None: ...

class PingRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PingResponse(_message.Message):
    __slots__ = ("server_id", "time", "warnings")
    SERVER_ID_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    server_id: str
    time: _timestamp_pb2.Timestamp
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, server_id: _Optional[str] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class DiagnosticRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class DiagnosticResponse(_message.Message):
    __slots__ = ("json",)
    JSON_FIELD_NUMBER: _ClassVar[int]
    json: str
    def __init__(self, json: _Optional[str] = ...) -> None: ...

class AddPeerRequest(_message.Message):
    __slots__ = ("id", "address", "no_wait")
    ID_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    NO_WAIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    address: str
    no_wait: bool
    def __init__(self, id: _Optional[str] = ..., address: _Optional[str] = ..., no_wait: bool = ...) -> None: ...

class AddPeerResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class RemovePeerRequest(_message.Message):
    __slots__ = ("id", "wait")
    ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    wait: _duration_pb2.Duration
    def __init__(self, id: _Optional[str] = ..., wait: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class RemovePeerResponse(_message.Message):
    __slots__ = ("shards_left",)
    SHARDS_LEFT_FIELD_NUMBER: _ClassVar[int]
    shards_left: int
    def __init__(self, shards_left: _Optional[int] = ...) -> None: ...

class DrainHostRequest(_message.Message):
    __slots__ = ("id", "progress_only")
    ID_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_ONLY_FIELD_NUMBER: _ClassVar[int]
    id: str
    progress_only: bool
    def __init__(self, id: _Optional[str] = ..., progress_only: bool = ...) -> None: ...

class DrainHostResponse(_message.Message):
    __slots__ = ("shards_left", "draining", "forwarded_to")
    SHARDS_LEFT_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    shards_left: int
    draining: bool
    forwarded_to: str
    def __init__(self, shards_left: _Optional[int] = ..., draining: bool = ..., forwarded_to: _Optional[str] = ...) -> None: ...

class UndrainHostRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class UndrainHostResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListShardsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListShardsResponse(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[ShardPlacement]
    def __init__(self, shards: _Optional[_Iterable[_Union[ShardPlacement, _Mapping]]] = ...) -> None: ...

class ShardPlacement(_message.Message):
    __slots__ = ("id", "leader", "replicas", "kind", "name", "placement", "placement_text", "state", "problems", "settled", "buckets", "buckets_moving", "load")
    ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_TEXT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_FIELD_NUMBER: _ClassVar[int]
    BUCKETS_MOVING_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    id: int
    leader: str
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaPlacement]
    kind: str
    name: str
    placement: Placement
    placement_text: str
    state: str
    problems: _containers.RepeatedScalarFieldContainer[str]
    settled: bool
    buckets: int
    buckets_moving: int
    load: int
    def __init__(self, id: _Optional[int] = ..., leader: _Optional[str] = ..., replicas: _Optional[_Iterable[_Union[ReplicaPlacement, _Mapping]]] = ..., kind: _Optional[str] = ..., name: _Optional[str] = ..., placement: _Optional[_Union[Placement, _Mapping]] = ..., placement_text: _Optional[str] = ..., state: _Optional[str] = ..., problems: _Optional[_Iterable[str]] = ..., settled: bool = ..., buckets: _Optional[int] = ..., buckets_moving: _Optional[int] = ..., load: _Optional[int] = ...) -> None: ...

class Placement(_message.Message):
    __slots__ = ("voters", "spread", "required", "forbidden", "learners", "cover", "pinned", "avoided")
    class RequiredEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class LearnersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: Placement.Learners
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[Placement.Learners, _Mapping]] = ...) -> None: ...
    class PinnedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: ReplicaRole
        def __init__(self, key: _Optional[str] = ..., value: _Optional[_Union[ReplicaRole, str]] = ...) -> None: ...
    class Tag(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class Learners(_message.Message):
        __slots__ = ("count", "tags")
        class TagsEntry(_message.Message):
            __slots__ = ("key", "value")
            KEY_FIELD_NUMBER: _ClassVar[int]
            VALUE_FIELD_NUMBER: _ClassVar[int]
            key: str
            value: str
            def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
        COUNT_FIELD_NUMBER: _ClassVar[int]
        TAGS_FIELD_NUMBER: _ClassVar[int]
        count: int
        tags: _containers.ScalarMap[str, str]
        def __init__(self, count: _Optional[int] = ..., tags: _Optional[_Mapping[str, str]] = ...) -> None: ...
    class Cover(_message.Message):
        __slots__ = ("tags",)
        class TagsEntry(_message.Message):
            __slots__ = ("key", "value")
            KEY_FIELD_NUMBER: _ClassVar[int]
            VALUE_FIELD_NUMBER: _ClassVar[int]
            key: str
            value: str
            def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
        TAGS_FIELD_NUMBER: _ClassVar[int]
        tags: _containers.ScalarMap[str, str]
        def __init__(self, tags: _Optional[_Mapping[str, str]] = ...) -> None: ...
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    SPREAD_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_FIELD_NUMBER: _ClassVar[int]
    FORBIDDEN_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    COVER_FIELD_NUMBER: _ClassVar[int]
    PINNED_FIELD_NUMBER: _ClassVar[int]
    AVOIDED_FIELD_NUMBER: _ClassVar[int]
    voters: int
    spread: str
    required: _containers.ScalarMap[str, str]
    forbidden: _containers.RepeatedCompositeFieldContainer[Placement.Tag]
    learners: _containers.MessageMap[str, Placement.Learners]
    cover: Placement.Cover
    pinned: _containers.ScalarMap[str, ReplicaRole]
    avoided: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, voters: _Optional[int] = ..., spread: _Optional[str] = ..., required: _Optional[_Mapping[str, str]] = ..., forbidden: _Optional[_Iterable[_Union[Placement.Tag, _Mapping]]] = ..., learners: _Optional[_Mapping[str, Placement.Learners]] = ..., cover: _Optional[_Union[Placement.Cover, _Mapping]] = ..., pinned: _Optional[_Mapping[str, ReplicaRole]] = ..., avoided: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplicaPlacement(_message.Message):
    __slots__ = ("id", "host", "role", "state", "problem", "group")
    ID_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    id: int
    host: str
    role: ReplicaRole
    state: str
    problem: str
    group: str
    def __init__(self, id: _Optional[int] = ..., host: _Optional[str] = ..., role: _Optional[_Union[ReplicaRole, str]] = ..., state: _Optional[str] = ..., problem: _Optional[str] = ..., group: _Optional[str] = ...) -> None: ...

class TransferLeaderRequest(_message.Message):
    __slots__ = ("shard", "host")
    SHARD_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    shard: int
    host: str
    def __init__(self, shard: _Optional[int] = ..., host: _Optional[str] = ...) -> None: ...

class TransferLeaderResponse(_message.Message):
    __slots__ = ("forwarded_to",)
    FORWARDED_TO_FIELD_NUMBER: _ClassVar[int]
    forwarded_to: str
    def __init__(self, forwarded_to: _Optional[str] = ...) -> None: ...

class VerifyShardsRequest(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, shards: _Optional[_Iterable[int]] = ...) -> None: ...

class VerifyShardsResponse(_message.Message):
    __slots__ = ("shards",)
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    shards: _containers.RepeatedCompositeFieldContainer[ShardVerdict]
    def __init__(self, shards: _Optional[_Iterable[_Union[ShardVerdict, _Mapping]]] = ...) -> None: ...

class ShardVerdict(_message.Message):
    __slots__ = ("shard", "result", "index", "replicas")
    class Result(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        RESULT_UNSPECIFIED: _ClassVar[ShardVerdict.Result]
        RESULT_MATCH: _ClassVar[ShardVerdict.Result]
        RESULT_MISMATCH: _ClassVar[ShardVerdict.Result]
        RESULT_UNKNOWN: _ClassVar[ShardVerdict.Result]
    RESULT_UNSPECIFIED: ShardVerdict.Result
    RESULT_MATCH: ShardVerdict.Result
    RESULT_MISMATCH: ShardVerdict.Result
    RESULT_UNKNOWN: ShardVerdict.Result
    SHARD_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    shard: int
    result: ShardVerdict.Result
    index: int
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaDigest]
    def __init__(self, shard: _Optional[int] = ..., result: _Optional[_Union[ShardVerdict.Result, str]] = ..., index: _Optional[int] = ..., replicas: _Optional[_Iterable[_Union[ReplicaDigest, _Mapping]]] = ...) -> None: ...

class ReplicaDigest(_message.Message):
    __slots__ = ("replica", "host", "applied", "digest", "error")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    replica: int
    host: str
    applied: int
    digest: str
    error: str
    def __init__(self, replica: _Optional[int] = ..., host: _Optional[str] = ..., applied: _Optional[int] = ..., digest: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class AdvanceClockRequest(_message.Message):
    __slots__ = ("by",)
    BY_FIELD_NUMBER: _ClassVar[int]
    by: _duration_pb2.Duration
    def __init__(self, by: _Optional[_Union[_duration_pb2.Duration, _Mapping]] = ...) -> None: ...

class AdvanceClockResponse(_message.Message):
    __slots__ = ("time",)
    TIME_FIELD_NUMBER: _ClassVar[int]
    time: _timestamp_pb2.Timestamp
    def __init__(self, time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...
