//! Reasons: stable names for errors, so that programs can tell them apart. They are sent as `ErrorInfo.reason`. A name
//! never changes its meaning.

/// The domain in every `ErrorInfo` of z4.
pub const DOMAIN: &str = "z4.dev";

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident)*) => {
        $($(#[$doc])* pub const $name: &str = stringify!($name);)*
    };
}

reasons! {
    /// A field has an invalid value. The message and `BadRequest` name the field.
    FIELD_INVALID
    /// A required field is missing.
    FIELD_MISSING
    /// The request cannot be decoded.
    MESSAGE_MALFORMED
    /// The queue name is empty, too long, or contains a control character.
    QUEUE_NAME_INVALID
    /// The filter expression cannot be parsed. The message shows where.
    FILTER_INVALID
    /// The consumer name is too long or contains a control character.
    CONSUMER_NAME_INVALID
    /// The task id does not have 26 valid characters.
    TASK_ID_INVALID
    /// The request id is too long, or there are two different ones.
    REQUEST_ID_INVALID
    /// The request id was already used for a batch with another number of tasks.
    REQUEST_ID_REUSED
    /// The payload is too large.
    PAYLOAD_TOO_LARGE
    /// The result of an ack is too large.
    RESULT_TOO_LARGE
    /// The metadata has too many pairs or bytes, or an empty key.
    METADATA_TOO_LARGE
    /// The batch is empty.
    BATCH_EMPTY
    /// The batch has too many items or bytes.
    BATCH_TOO_LARGE
    /// A time is not within the years 0001 to 9999.
    TIME_OUT_OF_RANGE
    /// A duration is negative, too long, or not a valid protobuf Duration.
    DURATION_OUT_OF_RANGE
    /// The lease duration is too short or too long.
    LEASE_DURATION_OUT_OF_RANGE
    /// The resume token is damaged, or belongs to another queue.
    RESUME_TOKEN_INVALID
    /// The events after the resume token are no longer kept.
    EVENTS_COMPACTED
    /// The key-value store no longer keeps this revision.
    REVISION_COMPACTED
    /// The queue keeps no events.
    EVENTS_OFF
    /// The page token does not belong to this query.
    PAGE_TOKEN_INVALID
    /// A message of the stream came at the wrong time, such as credit before `open`.
    STREAM_PROTOCOL
    /// The consumer was given more credit than it may have.
    CREDIT_TOO_LARGE
    /// Another stream has taken over this consumer's id.
    CONSUMER_REPLACED
    /// The connection of a managed consumer was silent for too long.
    CONSUMER_SILENT
    /// The task does not exist: it was never created, or was acked, cancelled or expired.
    TASK_NOT_FOUND
    /// The queue does not exist: no task was ever created in it, or it was deleted.
    QUEUE_NOT_FOUND
    /// There is already a queue with this name.
    QUEUE_EXISTS
    /// The key belongs to an open task, or to a finished one whose key window is not over.
    KEY_TAKEN
    /// `after` contains a task that does not exist: it was never created, or it has ended and was not kept.
    AFTER_UNKNOWN
    /// `after` contains a task that has already failed, and the new task should be cancelled in this case.
    AFTER_FAILED
    /// The follow-ups of an ack cannot be accepted, so its attempt has failed.
    FOLLOW_UPS_REFUSED
    /// The batch does not exist, or has finished long ago.
    BATCH_NOT_FOUND
    /// The batch has finished or was cancelled.
    BATCH_FINISHED
    /// The queue has too many unfinished batches, or the batch has too many queues.
    BATCH_LIMIT
    /// The queue is being requeued already.
    REQUEUE_RUNNING
    /// The requeue has ended, or never existed.
    REQUEUE_NOT_FOUND
    /// A secret cannot be sealed or opened with the cluster secrets that the host has.
    SEALING_FAILED
    /// The task waits for other tasks to end.
    TASK_BLOCKED
    /// The settings were changed since they were read. Read them again and repeat the change.
    ETAG_MISMATCH
    /// The etag did not come from this server.
    ETAG_INVALID
    /// The queue still has tasks.
    QUEUE_NOT_EMPTY
    /// The queue has as many tasks as its settings allow.
    QUEUE_FULL
    /// There is no policy for this pattern.
    POLICY_NOT_FOUND
    /// There are too many policies, in number or in bytes.
    TOO_MANY_POLICIES
    /// The queue has no schedule with this name.
    SCHEDULE_NOT_FOUND
    /// The queue already has a schedule with this name.
    SCHEDULE_EXISTS
    /// The schedule's name is empty, too long, or contains a control character.
    SCHEDULE_NAME_INVALID
    /// The schedule created a task while it was being changed. Try the change again.
    SCHEDULE_MOVED
    /// The schedule's last task is still open, and its policy is to skip in this case.
    SCHEDULE_OVERLAPS
    /// The shard has too many schedules.
    TOO_MANY_SCHEDULES
    /// The queue still has schedules.
    QUEUE_HAS_SCHEDULES
    /// The cron expression cannot be parsed, or no date matches it. The message names the column.
    CRON_INVALID
    /// There is no time zone with this name. The message suggests a similar one.
    ZONE_UNKNOWN
    /// The task was changed since the caller read it.
    TASK_CHANGED
    /// The task is leased to a consumer.
    TASK_LEASED
    /// The task's current state does not allow the call: for example, only dead tasks can be redriven.
    TASK_STATE
    /// This cluster has no shard with this number, or the shard is of another kind than the call needs.
    SHARD_NOT_FOUND
    /// The lease is over: it ran out or was settled, or the task was delivered again.
    LEASE_LOST
    /// This host is not the leader of the shard. The metadata names the leader, if it is known.
    NOT_LEADER
    /// The shard has no leader at the moment.
    NO_LEADER
    /// No host with the shard's data could be reached, or all of them have older data than an earlier page of the
    /// same list.
    NO_REPLICA
    /// The queue is moving to another shard. Nothing was done; try again in a moment.
    BUCKET_MOVED
    /// The host is starting up.
    STARTING
    /// The host belongs to another cluster than the one that the client met first. Nothing was done.
    OTHER_CLUSTER
    /// The cluster waits for its restore, or for the release after it. Nothing was done; try again later.
    RESTORING
    /// The host is stopping. Use another one.
    DRAINING
    /// No host could be reached.
    UNREACHABLE
    /// The host does not belong to a cluster yet.
    NOT_JOINED
    /// Another host had to take part in the call, and failed.
    PEER_FAILED
    /// The cluster has no member with this name.
    HOST_NOT_FOUND
    /// The cluster already has a member with this name.
    ALREADY_MEMBER
    /// Another member already has this address.
    ADDRESS_IN_USE
    /// The host is the last one that can hold data, so it cannot be removed or drained.
    LAST_VOTER
    /// The host is registered with another data directory.
    WRONG_INSTANCE
    /// The host or its data directory was removed from the cluster.
    HOST_REMOVED
    /// Replicas are still being moved. Wait until they have arrived.
    STILL_MOVING
    /// A shard has no majority without the host's earlier data, so an empty directory cannot replace it.
    DISK_NEEDED
    /// The cluster cannot have more hosts.
    TOO_MANY_HOSTS
    /// The cluster cannot have more shards.
    TOO_MANY_SHARDS
    /// A shard with this name exists, with another kind or placement.
    SHARD_EXISTS
    /// No host has a state machine of this kind.
    UNKNOWN_KIND
    /// No host fits the placement.
    UNPLACEABLE
    /// The host already has a replica of the shard.
    REPLICA_EXISTS
    /// The host has no replica of the shard.
    REPLICA_NOT_FOUND
    /// Too many replicas are being moved. Try again when some have arrived.
    TOO_MANY_MOVES
    /// The next changes of the cluster are no longer kept.
    CHANGES_GONE
    /// A backup, a restore or a rescue is not possible as it was asked for. The message says what to do.
    RECOVERY_REFUSED
    /// A limit was reached and nothing was done. Wait before you try again.
    OVERLOADED
    /// This host has no place for another connection or stream of the user. Nothing was done; use another host.
    HOST_FULL
    /// A SQL statement has failed. The message says why.
    SQL_ERROR
    /// The shard has too many queues. Existing ones still work.
    TOO_MANY_QUEUES
    /// The shard has too many groups with open tasks, or the queue has too many groups with settings.
    TOO_MANY_GROUPS
    /// The disk is full. Settling and cancelling tasks still works.
    DISK_FULL
    /// Nobody knows whether the call took effect. Repeat it with the same request id.
    OUTCOME_UNKNOWN
    /// The call's deadline passed.
    DEADLINE_EXCEEDED
    /// This version of z4 does not support what was asked for.
    UNSUPPORTED
    /// This needs a later cluster version. Upgrade all hosts, and finish the upgrade.
    UPGRADE_NEEDED
    /// Stored data does not match its checksum.
    CORRUPT
    /// The caller did not authenticate.
    UNAUTHENTICATED
    /// The caller does not have permission.
    PERMISSION_DENIED
    /// The host speaks TLS, and the client does not.
    TLS_REQUIRED
    /// The token, the password or the certificate belongs to no user.
    LOGIN_FAILED
    /// The user has lost a right while the call was open. Make the call again.
    RIGHTS_CHANGED
    /// A login cannot be checked, because the OpenID Connect issuer does not answer. Try again.
    ISSUER_UNAVAILABLE
    /// The user has reached a quota.
    QUOTA_EXCEEDED
    /// A bug in z4.
    INTERNAL
}
