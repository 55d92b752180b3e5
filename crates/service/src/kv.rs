//! Calls to the key-value store.
//!
//! Commands and normal questions go to the leader of the store. Each command has a request id, so if the leader is
//! lost, it is sent to the next one, and is done once all the same. Only stale reads and the feed use the nearest
//! replica.
//!
//! What the store itself refuses is an answer, and not a failure of the call. Each door has its own words for that.

mod effects;
mod feed;
mod ids;
mod observed;
mod txn_limits;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_access::{Resource, TargetKind, Verb};
use z4_host::{CommandRequest, Config, Error, Idempotency, ProposalMode, RoutedResponse};
use z4_kv::{
    Command, KeyRange, KvResponse, Put, ReadRequest, ResponseBody, Txn, TxnOperation, decode_answer,
};
use z4_types::{ClusterVersion, ErrorKind, Failure, Index, RequestId, ShardId, Term, reason};

use crate::RetryBackoff;
use crate::call::CallContext;
use crate::refusals::defect;
use crate::service::Service;
use crate::storage_ledger::{ROW_OVERHEAD, StorageArea};
pub use feed::{KvChangeFeed, KvFeedUpdate};
pub(crate) use observed::ObservedKvState;

/// The name and the kind of the shard with the key-value store.
pub const KEY_STORE: &str = "kv";

/// The largest size of a command in bytes. etcd accepts 1.5 MiB.
const COMMAND_BYTES_MAX: usize = 8 << 20;
/// How often a command is proposed if its log entry has no room for it.
const BUSY_ATTEMPTS_MAX: u8 = 5;
/// How long a read from this host's replica waits until the replica has all changes that clients made through this
/// host.
const OWN_CHANGES_WAIT: Duration = Duration::from_millis(500);
/// How often a read checks whether this host's replica has all changes that clients made through this host. Followers
/// usually apply a change one network delay after the leader.
const OWN_CHANGES_PAUSE: Duration = Duration::from_millis(2);

/// The calls to the key-value store. See [`CallContext::keys`].
#[derive(Clone, Copy)]
pub struct KvApi<'a>(CallContext<'a>);

/// What the store has answered, or why it has refused.
type Reply = Result<KvResponse, z4_kv::Error>;

/// Lets the host run the key-value store. If it forms a new cluster, that gets one.
#[must_use]
pub fn with_keys(mut config: Config) -> Config {
    config.machines =
        config.machines.with_inline(KEY_STORE, |_| z4_kv::KvMachine::new()).with_first_shard(KEY_STORE);
    config
}

impl Service {
    /// Returns the shard that holds the key-value store.
    ///
    /// # Errors
    /// If this host does not belong to a cluster yet.
    pub fn key_store(&self) -> Result<ShardId, Failure> {
        Ok(self.handle().registry().shard_named(KEY_STORE).ok_or(Error::NotJoined)?.id)
    }

    /// Returns the highest term and index that a replica of the key-value store has named in an answer to this host.
    #[must_use]
    pub fn key_store_seen(&self) -> (Term, Index) {
        (Term(self.0.keys.term.load(Relaxed)), Index(self.0.keys.index.load(Relaxed)))
    }
}

impl<'a> CallContext<'a> {
    /// Returns the calls to the key-value store.
    #[must_use]
    pub fn keys(self) -> KvApi<'a> {
        KvApi(self)
    }
}

impl KvApi<'_> {
    /// Runs a command, unless one with the request id `id` was run before.
    pub async fn run(self, command: &Command, id: Option<RequestId>) -> Result<Reply, Failure> {
        let mut leases = BTreeSet::new();
        match command {
            Command::Put(put) => self.may_put(put, &mut leases),
            Command::Delete(delete) => self.may_change(&delete.range, delete.previous),
            Command::Txn(txn) => self.may_run(txn, &mut leases).and(self.0.session.require_login()),
            Command::Grant { .. } => self.0.authorize(Verb::Change, Resource::Any(TargetKind::Keys)),
            Command::Renew { id } | Command::Revoke { id } => {
                leases.insert(*id);
                self.0.authorize(Verb::Change, Resource::Any(TargetKind::Keys))
            }
            Command::Compact { .. } => self.0.authorize(Verb::Change, Resource::ALL_KEYS),
            Command::EndLeases | Command::Sweep | Command::Retain(_) => {
                self.0.authorize(Verb::Operate, Resource::Cluster)
            }
        }?;
        if !leases.is_empty() && !self.0.session.allows(Verb::Change, Resource::ALL_KEYS) {
            Box::pin(self.may_use_leases(leases)).await?;
        }
        // Invalid commands should not get into the log.
        if let Err(invalid) = command.check() {
            return Ok(Err(invalid));
        }

        let revoked_keys = match *command {
            Command::Revoke { id } if self.0.service().is_secured() => {
                Box::pin(self.keys_of_lease(id)).await?
            }
            _ => 0,
        };
        let reply = match *command {
            Command::Grant { id: 0, seconds } if id.is_none() && self.0.service().is_secured() => {
                Box::pin(self.grant(seconds)).await?
            }
            _ => self.propose(command, id.map(|id| self.own_request_id(id))).await?,
        };

        // Only the answer tells how many keys a range has had.
        if let Ok(count @ 2..) = reply.as_ref().map(|answer| revoked_keys + deleted_keys(answer)) {
            let text = || match command {
                Command::Delete(delete) => {
                    format!("deleted {count} of the {}", Resource::Keys(&delete.range.key, &delete.range.end))
                }
                Command::Revoke { id } => format!("deleted all keys of lease {id:016x}"),
                _ => format!("deleted {count} keys in a transaction"),
            };
            self.0.audit_series("keys-deleted", "", count, text).await;
        }
        if let (Command::Compact { revision, .. }, Ok(_)) = (command, &reply)
            && self.0.session.is_named()
        {
            let text = || format!("deleted the history of all keys before revision {revision}");
            self.0.audit_series("keys-compacted", "", 1, text).await;
        }
        Ok(reply)
    }

    /// Creates a lease with a random id.
    async fn grant(self, seconds: i64) -> Result<Reply, Failure> {
        loop {
            let reply = self.propose(&Command::Grant { id: self.new_lease_id()?, seconds }, None).await?;
            if !matches!(reply, Err(z4_kv::Error::LeaseExists)) {
                return Ok(reply);
            }
        }
    }

    async fn propose(self, command: &Command, id: Option<RequestId>) -> Result<Reply, Failure> {
        if let Command::Grant { id, .. } = command {
            self.check_lease_id(*id)?;
        }
        let encoded = match self.encode_command(command).await? {
            Ok(encoded) => encoded,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let request = CommandRequest { command: encoded, grows: command.grows(), id };
        if request.command.len() > COMMAND_BYTES_MAX {
            let what = format!("the request exceeds the limit of {COMMAND_BYTES_MAX} bytes");
            return Err(Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, what));
        }
        if request.grows && self.0.session.account()?.user.quota.bytes > 0 {
            Box::pin(self.count_kept_values(command)).await?;
            self.0.session.count_growth(StorageArea::Keys, request.command.len() + ROW_OVERHEAD)?;
        }

        // Whether a log entry has room for a command depends on its neighbours, so the next entry may well have some.
        // From cluster version 3 on, the store forgets such a refusal, so the request id stays usable.
        let mut pauses = RetryBackoff::default();
        let mut reply = self.propose_once(request.clone()).await?;
        for _ in 1..BUSY_ATTEMPTS_MAX {
            let is_busy = matches!(reply, Err(z4_kv::Error::TooBusy));
            if !is_busy || !pauses.wait(self.0.deadline.at(), None).await? {
                break;
            }
            reply = Box::pin(self.propose_once(request.clone())).await?;
        }
        Ok(reply)
    }

    async fn propose_once(self, request: CommandRequest) -> Result<Reply, Failure> {
        let way = self.0.route(self.0.service().key_store()?, Idempotency::Safe);
        // This future is large. Without the box, each of the callers would copy it.
        let answered =
            Box::pin(self.0.handle().router().propose(way, request, ProposalMode::default())).await;
        let has_open_attempt = answered.as_ref().is_ok_and(|answered| answered.has_open_attempt);
        let reply = self.read(answered)?;

        // The store doesn't remember this refusal, so it would still run a delayed copy of the command.
        if has_open_attempt && matches!(reply, Err(z4_kv::Error::TooBusy)) {
            return Err(self.0.service().failure(Error::Unknown));
        }
        if let Ok(answer) = &reply {
            self.0.service().0.keys.changed.fetch_max(answer.revision.0, Relaxed);
        }
        Ok(reply)
    }

    /// Asks the leader. The answer includes every change that was confirmed before.
    pub async fn ask(self, question: &ReadRequest) -> Result<Reply, Failure> {
        self.may_ask(question)?;
        self.may_see(self.ask_leader(question).await?)
    }

    async fn ask_leader(self, question: &ReadRequest) -> Result<Reply, Failure> {
        let way = self.0.route(self.0.service().key_store()?, Idempotency::Reads);
        self.read(
            Box::pin(self.0.handle().router().query(way, vec![Self::encode_question(question)], None)).await,
        )
    }

    /// Asks the nearest healthy replica. This works without a leader, but the answer can be old. It usually includes
    /// the changes that were made through this host.
    pub async fn ask_stale(self, question: &ReadRequest) -> Result<Reply, Failure> {
        self.ask_replica(question, false).await
    }

    /// Does the same as [`KvApi::ask_stale`], but if this host has a replica, only that may answer. This is for
    /// questions about the replica itself, such as its hash.
    pub async fn ask_own(self, question: &ReadRequest) -> Result<Reply, Failure> {
        match self.ask_replica(question, true).await {
            Err(failure) if failure.reason == reason::NO_REPLICA => self.ask_stale(question).await,
            reply => reply,
        }
    }

    async fn ask_replica(self, question: &ReadRequest, only_own: bool) -> Result<Reply, Failure> {
        self.may_ask(question)?;
        let handle = self.0.handle();
        let shard = self.0.service().key_store()?;
        let seen = &self.0.service().0.keys;
        let changed = seen.changed.load(Relaxed);
        let until = self.0.deadline.within(OWN_CHANGES_WAIT);
        let reply = loop {
            let reply = if only_own {
                decode(
                    &self
                        .0
                        .read(handle.query_stale(shard, Self::encode_question(question), Index(0)))
                        .await?
                        .bytes,
                )?
            } else {
                let way = self.0.route(shard, Idempotency::Reads);
                self.read(
                    Box::pin(handle.router().query(
                        way,
                        vec![Self::encode_question(question)],
                        Some(Index(0)),
                    ))
                    .await,
                )?
            };
            if !reply.as_ref().is_ok_and(|answer| answer.revision.0 < changed) || Instant::now() >= until {
                break reply;
            }
            sleep(OWN_CHANGES_PAUSE).await;
        };

        // The pages of a range name the revision of the first one, which may have come from a replica that is ahead of
        // this one. That is not the caller's mistake.
        if let Ok(answer) = &reply {
            seen.shown.fetch_max(answer.revision.0, Relaxed);
        } else if let ReadRequest::Range(range) | ReadRequest::Part { range, .. } = question
            && matches!(reply, Err(z4_kv::Error::FutureRevision))
            && range.revision <= seen.shown.load(Relaxed).cast_signed()
        {
            return self.ask(question).await;
        }
        self.may_see(reply)
    }

    /// Decodes an answer, and notes its term and its index.
    fn read(self, answered: Result<RoutedResponse, Error>) -> Result<Reply, Failure> {
        let (answered, seen) =
            (answered.map_err(|error| self.0.service().failure(error))?, &self.0.service().0.keys);
        seen.term.fetch_max(answered.term.0, Relaxed);
        seen.index.fetch_max(answered.index.0, Relaxed);
        decode(&answered.into_only()?.bytes)
    }

    fn may(self, verb: Verb, range: &KeyRange) -> Result<(), Failure> {
        self.0.authorize(verb, Resource::Keys(&range.key, &range.end))
    }

    /// A change that returns the `previous` pairs also reads them.
    fn may_change(self, range: &KeyRange, previous: bool) -> Result<(), Failure> {
        self.may(Verb::Change, range)?;
        if previous { self.may(Verb::Read, range) } else { Ok(()) }
    }

    /// Adds the lease of the put to `leases`, which have to be checked too.
    fn may_put(self, put: &Put, leases: &mut BTreeSet<i64>) -> Result<(), Failure> {
        leases.extend(Some(put.lease).filter(|lease| *lease != 0));
        self.may_change(&KeyRange::key(put.key.clone()), put.previous)
    }

    /// Whoever uses a lease must be allowed to change all its keys, as in etcd.
    async fn may_use_leases(self, leases: BTreeSet<i64>) -> Result<(), Failure> {
        for id in leases {
            match self.ask_leader(&ReadRequest::Lease { id, with_keys: true }).await? {
                Ok(answer) => self.may_keys_of_lease(Verb::Change, &answer)?,
                Err(_) => self.may_use_large_lease(id).await?,
            }
        }
        Ok(())
    }

    /// Checks the keys of a lease part by part. If they cannot be listed, the caller needs the right to all keys.
    async fn may_use_large_lease(self, id: i64) -> Result<(), Failure> {
        let mut after = bytes::Bytes::new();
        while self.0.handle().registry().has_version(ClusterVersion::THIRD)
            && let Ok(answer) = self.ask_leader(&ReadRequest::LeaseKeys { id, after }).await?
            && let ResponseBody::LeaseState { keys, .. } = &answer.body
        {
            self.may_keys_of_lease(Verb::Change, &answer)?;
            let Some(last) = keys.last() else { return Ok(()) };
            after = last.clone();
        }
        self.0.authorize(Verb::Change, Resource::ALL_KEYS)
    }

    fn may_keys_of_lease(self, verb: Verb, answer: &KvResponse) -> Result<(), Failure> {
        match &answer.body {
            ResponseBody::LeaseState { keys, .. }
                if !keys.iter().all(|key| self.0.session.allows(verb, Resource::Keys(key, &[]))) =>
            {
                Err(self.0.session.deny(verb, TargetKind::Keys, &"all keys of the lease"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the answer to a question that does not name its keys.
    fn may_see(self, reply: Reply) -> Result<Reply, Failure> {
        reply.iter().try_for_each(|answer| self.may_keys_of_lease(Verb::Read, answer)).map(|()| reply)
    }

    fn may_ask(self, question: &ReadRequest) -> Result<(), Failure> {
        self.0.session.require_login()?;
        match question {
            ReadRequest::Range(range) | ReadRequest::Part { range, .. } => self.may(Verb::Read, &range.range),
            ReadRequest::Txn(txn) => self.may_run(txn, &mut BTreeSet::new()),
            ReadRequest::History { ranges, .. } | ReadRequest::RevisionPart { ranges, .. } => {
                ranges.iter().try_for_each(|range| self.may(Verb::Read, range))
            }
            ReadRequest::Lease { .. } | ReadRequest::LeaseKeys { .. } => {
                self.0.authorize(Verb::Read, Resource::Any(TargetKind::Keys))
            }
            ReadRequest::Leases | ReadRequest::Hash { .. } => {
                self.0.authorize(Verb::Read, Resource::ALL_KEYS)
            }
            ReadRequest::Status => Ok(()),
        }
    }

    /// Checks both branches, as etcd does. Which one runs is not known yet.
    fn may_run(self, txn: &Txn, leases: &mut BTreeSet<i64>) -> Result<(), Failure> {
        txn.then.iter().chain(&txn.otherwise).try_for_each(|operation| match operation {
            TxnOperation::Put(put) => self.may_put(put, leases),
            TxnOperation::Delete(delete) => self.may_change(&delete.range, delete.previous),
            TxnOperation::Range(range) => self.may(Verb::Read, &range.range),
            TxnOperation::Txn(inner) => self.may_run(inner, leases),
        })?;
        txn.compares.iter().try_for_each(|compare| self.may(Verb::Read, &compare.range))
    }
}

fn deleted_keys(answer: &KvResponse) -> u64 {
    match &answer.body {
        ResponseBody::Deleted { count, .. } => *count,
        ResponseBody::Txn { answers, .. } => answers.iter().map(deleted_keys).sum(),
        _ => 0,
    }
}

fn decode(bytes: &bytes::Bytes) -> Result<Reply, Failure> {
    decode_answer(bytes).map_err(|error| defect(&error.to_string()))
}
