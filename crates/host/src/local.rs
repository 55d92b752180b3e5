//! The replicas on this host, for async code: send them a write, ask them a question, or take a view.
//!
//! Everything here is one attempt. A user's machine answers questions on its own thread, and ours on the driver's. If
//! one of ours says that a question takes long, it is answered here, from a frozen view.
//!
//! # Invariants
//! - Each view that is read here has a place in the pool `views`, because it keeps old rows in memory.
//!
//! # Not here
//! - Finding the leader, and trying again: `routing.rs`.

mod serving;
mod streams;
mod views;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::sync::oneshot;
use z4_env::Clock;
use z4_machine::LongQuery;
use z4_multiraft::{
    AppliedState, Driver, HostImpairment, ImpairmentCause, MachineResponse, MachineRows, Proposal,
    ProposalMode, ReplicaFault, ReplicatedMachine, Runner, ShardRequest, collect_answers, unpack,
};
use z4_registry::Registry;
use z4_store::{ReadView, ShardStore};
use z4_types::{ErrorKind, Index, RequestId, ShardId, ShardTime, ThreadSafe};

use crate::config::Config;
use crate::error::{Error, RETRY_AFTER};
use crate::machine::{HostMachine, HostRead, HostWrite};
use crate::machines::{MachineCatalog, ProposalCheck};
use crate::pool::{PoolClaim, PoolPermit, ResourcePool};
use crate::pools::{PoolKind, ResourcePools};
use crate::registry_shard::{PublishedRegistry, RegistryMachine, SHARD};
use crate::request::CommandRequest;
pub(crate) use serving::EVENTS_WAIT;
pub use views::{ReadFreshness, applied};

/// The memory that is counted for a request besides its payload, bytes.
const REQUEST_OVERHEAD: usize = 512;
/// A read with a larger response takes a turn in the pool `views`.
const SMALL_ANSWER_BYTES_MAX: usize = 64 << 10;

/// The replicas on this host. See the documentation of the module.
pub struct LocalReplicas {
    pub(crate) runner: ThreadSafe<Arc<Runner<HostMachine>>>,
    pub(crate) clock: Arc<dyn Clock>,
    machines: MachineCatalog,
    registry: PublishedRegistry,
    /// The leader's copy, while our replica is stuck behind it (`routing/fetched_registry.rs`).
    pub(crate) fetched_registry: Arc<parking_lot::RwLock<Option<Arc<Registry>>>>,
    pub(crate) pools: ResourcePools,
    pub(crate) streams: Arc<streams::Streams>,
    /// A random number in front of each request id, so that no two processes use the same ids.
    process: u64,
    next_request: AtomicU64,
}

/// What the driver's thread returns for a question.
enum LocalQueryResult {
    /// Large answers have a permit for a view, so that only a few of them wait for their callers.
    Answers(Index, Vec<Bytes>, Option<PoolPermit>),
    /// The question takes long or has a large answer, and there are too many frozen views. Ask again with a permit for
    /// a view.
    Busy,
    /// The question takes long and should be answered from this view.
    View { index: Index, reads: Vec<LongQuery>, view: ReadView, permit: PoolPermit },
}

impl LocalQueryResult {
    /// Returns the answers, unless they are large and `permit` has none to give. The driver can produce answers much
    /// faster than their callers take them.
    fn answered(index: Index, answers: Vec<Bytes>, permit: impl FnOnce() -> Option<PoolPermit>) -> Self {
        if answers.iter().map(Bytes::len).sum::<usize>() <= SMALL_ANSWER_BYTES_MAX {
            return Self::Answers(index, answers, None);
        }
        permit().map_or(Self::Busy, |permit| Self::Answers(index, answers, Some(permit)))
    }
}

impl LocalReplicas {
    /// `process` must be a random number that no client can learn; it becomes part of each request id.
    pub(crate) fn new(
        config: &Config,
        runner: Arc<Runner<HostMachine>>,
        registry: PublishedRegistry,
        process: u64,
    ) -> Self {
        Self {
            runner: ThreadSafe::new(runner),
            clock: Arc::clone(&config.clock),
            machines: config.machines.clone(),
            registry,
            fetched_registry: Arc::default(),
            pools: ResourcePools::new(&config.sizes),
            streams: streams::Streams::new(process),
            process,
            next_request: AtomicU64::new(0),
        }
    }

    /// Returns the newest registry that this host knows.
    pub(crate) fn registry(&self) -> Arc<Registry> {
        // In this order, a fetched copy that is dropped in between cannot make us go back.
        let fetched = self.fetched_registry.read().clone();
        let applied = self.applied_registry();
        fetched.filter(|fetched| fetched.sequence > applied.sequence).unwrap_or(applied)
    }

    pub(crate) fn applied_registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry.read())
    }

    pub(crate) fn leads(&self, shard: ShardId) -> bool {
        self.runner.leaders().of(shard).is_some_and(|leader| leader.here) && !self.has_outdated_leaders()
    }

    /// Returns the id of the replica that leads `shard`, if this host has a replica that knows it.
    pub(crate) fn elected(&self, shard: ShardId) -> Option<u64> {
        self.runner
            .leaders()
            .of(shard)
            .map(|leader| leader.replica)
            .filter(|id| *id > 0 && !self.has_outdated_leaders())
    }

    pub(crate) fn impairment(&self) -> Option<HostImpairment> {
        self.runner.health().own()
    }

    pub(crate) fn is_outlier(&self) -> bool {
        self.impairment().is_some_and(|own| own.is_outlier)
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.impairment().is_some_and(|own| own.is_outlier && own.cause == ImpairmentCause::Network)
    }

    /// While the driver's thread hangs, the other hosts elect new leaders, and our replicas do not hear of them.
    pub(crate) fn has_outdated_leaders(&self) -> bool {
        self.impairment().is_some_and(|own| own.is_outlier && own.cause == ImpairmentCause::Driver)
    }

    /// Reserves memory for a request with `bytes` of payload. It belongs to the request and not to its caller: keep it
    /// until the answer is there, even if nobody waits any more.
    ///
    /// # Errors
    /// `Overloaded`.
    pub fn reserve(&self, claim: PoolClaim, bytes: usize) -> Result<Arc<PoolPermit>, Error> {
        let inbox = &self.pools[PoolKind::Inbox];
        let bytes = bytes + REQUEST_OVERHEAD;

        // Even a small inbox must accept the largest request. Other code limits that.
        let asked = bytes.min(inbox.size() / 3 * 2);
        let mut held = inbox.take(claim, asked).map_err(|refusal| match claim.user {
            0 => Error::Overloaded(RETRY_AFTER),
            _ => refusal.into(),
        })?;
        held.force(bytes - asked);
        Ok(Arc::new(held))
    }

    /// Sends a write to a replica. It is refused unless the replica leads.
    pub fn write(&self, shard: ShardId, write: impl Into<HostWrite>) {
        self.runner.send(ShardRequest::Write(shard, write.into()));
    }

    /// Sends a read to a replica. It runs when a majority has confirmed that the replica leads.
    pub fn read(&self, shard: ShardId, read: HostRead) {
        self.runner.send(ShardRequest::Read(shard, read));
    }

    /// Runs `look` on the driver's thread, so it must be quick.
    ///
    /// # Errors
    /// `Stopping`.
    pub async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&mut Driver<HostMachine>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        self.runner.look(move |driver| drop(reply.send(look(driver))));
        answer.await.map_err(|_| Error::Stopping)
    }

    /// Does the same as [`LocalReplicas::look`] at a moment when the driver has the machine and the rows of `shard`.
    /// Long work takes them to another thread.
    ///
    /// # Errors
    /// `Stopping`.
    pub async fn look_at<T: Send + 'static>(
        &self,
        shard: ShardId,
        look: impl FnOnce(&mut Driver<HostMachine>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        let look = move |driver: &mut Driver<HostMachine>| {
            drop(reply.send(look(driver)));
            Ok(())
        };
        self.runner.look(move |driver| drop(driver.between_turns(shard, look)));
        answer.await.map_err(|_| Error::Stopping)
    }

    /// Returns a new request id.
    pub fn request_id(&self) -> RequestId {
        let number = self.next_request.fetch_add(1, Relaxed);
        RequestId(u128::from(self.process) << 64 | u128::from(number))
    }

    /// Proposes a command to a shard that this host leads, once. `held` is kept until the answer is there, even if
    /// nobody waits for it any more.
    pub(crate) async fn propose(
        &self,
        mode: ProposalMode,
        shard: ShardId,
        request: CommandRequest,
        held: Option<Arc<PoolPermit>>,
    ) -> Result<MachineResponse, Error> {
        self.check(shard, &request.command, mode.batch)?;
        let user = held.as_ref().map_or(0, |held| held.claim().user);
        let (sender, answer) = oneshot::channel();
        let reply = Box::new(move |answer| {
            drop(sender.send(answer));
            drop(held);
        });
        let CommandRequest { command, grows, id } = request;
        let proposal = Proposal { command, grows, request: id, mode, user, reply };
        self.runner.send(ShardRequest::Write(shard, HostWrite::Other(proposal)));
        // A host that stops drops the reply. The command may have been proposed before.
        let answer = answer.await.map_err(|_| Error::Unknown)?;
        answer.map_err(|why| Error::from_unanswered(why, shard))
    }

    /// Refuses a command that needs a later version than the cluster has. The caller's host checks this too, because a
    /// leader with the old build may overlook a new field.
    pub(crate) fn check_version(&self, shard: ShardId, command: &Bytes, is_batch: bool) -> Result<(), Error> {
        let registry = self.registry();
        let Some(kind) = registry.shard(shard).map(|shard| shard.kind) else { return Ok(()) };
        let current = registry.upgrade.current.of(kind);
        let Some(ProposalCheck { since, .. }) = self.machines.check(kind).filter(|own| own.version > current)
        else {
            return Ok(());
        };
        let commands =
            if is_batch { unpack(command.clone()).unwrap_or_default() } else { vec![command.clone()] };
        // `check` refuses a command that the machine cannot read.
        let since = |command| catch_unwind(AssertUnwindSafe(|| since(command))).unwrap_or(1);
        let Some(needed) = commands.iter().map(since).max().filter(|needed| *needed > current) else {
            return Ok(());
        };
        let why = format!(
            "the command needs version {needed} of {kind}, and the cluster has {current}; upgrade all hosts, and finish the upgrade"
        );
        let comes_soon = registry.upgrade.wanted.machines.get(&kind).is_none_or(|wanted| *wanted >= needed);
        Err(if comes_soon { Error::Peer(ErrorKind::Unavailable, why) } else { Error::BadCall(why) })
    }

    /// Keeps a command that this build does not understand out of the log. One such command refuses its whole batch.
    fn check(&self, shard: ShardId, command: &Bytes, is_batch: bool) -> Result<(), Error> {
        self.check_version(shard, command, is_batch)?;
        let check = match shard {
            SHARD => Some(ProposalCheck::of::<RegistryMachine>()),
            _ => self.registry().shard(shard).and_then(|shard| self.machines.check(shard.kind)),
        };
        // A malformed batch in the log would stop every replica too.
        let check = |command: &Bytes| {
            let checked =
                catch_unwind(AssertUnwindSafe(|| check.map_or(Ok(()), |machine| (machine.check)(command))));
            checked.unwrap_or_else(|panic| {
                Err(format!("its check panicked: {}", z4_types::panic_message(&*panic)))
            })
        };
        let checked = match is_batch {
            true => unpack(command.clone()).ok_or_else(Error::unreadable)?.iter().try_for_each(check),
            false => check(command),
        };
        checked.map_err(|why| {
            // The leader may run a newer build.
            match self.leads(shard) {
                true => Error::BadCall(format!(
                    "the state machine rejected the command, so nothing was done: {why}"
                )),
                false => Error::NotLeader(shard),
            }
        })
    }

    /// Asks several questions about the same state, and returns its index and the answers. The read is linearizable,
    /// unless `stale` names the entry that the replica must have applied.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        questions: Vec<Bytes>,
        stale: Option<Index>,
        held: Option<Arc<PoolPermit>>,
    ) -> Result<(Index, Vec<Bytes>), Error> {
        let claim = held.as_ref().map_or(PoolClaim::NO_USER, |held| held.claim());
        // This is dropped with the future, which ends the reads on other threads.
        let waiting = Arc::new(());
        let mut permit = None;
        let mut is_retry = false;
        loop {
            let (reply, found) = oneshot::channel();
            let views = self.pools[PoolKind::Views].clone();
            let caller = Arc::downgrade(&waiting);
            let asking = LocalQuery {
                shard,
                questions: questions.clone(),
                is_stale: stale.is_some(),
                permit: permit.take(),
                views,
                claim,
                caller,
                reply,
            };
            if let Some(at_least) = stale {
                // The caller is told about a fault. A stale read does not stop the host.
                self.send_stale(shard, at_least, move |shown| drop(asking.ask(shown)));
            } else {
                let refused = move |why| Error::from_refused(why, shard);
                self.runner.send(ShardRequest::Read(
                    shard,
                    Box::new(move |shown| asking.ask(shown.map_err(refused))),
                ));
            }

            // Short questions are answered at once. Long ones need a view, and the driver cannot wait for a free one.
            // So we wait here, and ask again.
            let (index, reads, view, held_by_view) = match found.await.unwrap_or(Err(Error::Stopping))? {
                LocalQueryResult::Answers(index, answers, _permit) => return Ok((index, answers)),
                LocalQueryResult::Busy => {
                    permit = Some(self.pools[PoolKind::Views].turn(claim).await);
                    continue;
                }
                LocalQueryResult::View { index, reads, view, permit } => {
                    (index, reads, view, (permit, held.clone()))
                }
            };

            // Reading a view can block on the disk.
            let view = view.for_caller(Arc::downgrade(&waiting));
            let answer = crate::blocking::run_blocking(move || {
                let answer =
                    collect_answers(reads.into_iter().map(|read| read(&MachineRows(&view))), Bytes::len);
                // The view counts until it is gone and the caller has the answer, even if it has stopped waiting.
                drop(view);
                (answer, held_by_view)
            });
            match answer.await.map_err(|_| Error::Stopping)?.0 {
                // The base was reopened, and the view with it.
                Err(ReplicaFault { kind: ErrorKind::Unavailable, .. }) if !is_retry => is_retry = true,
                answer => return answer.map(|answers| (index, answers)).map_err(Error::from),
            }
        }
    }
}

/// Questions on their way to the driver's thread.
struct LocalQuery {
    shard: ShardId,
    questions: Vec<Bytes>,
    is_stale: bool,
    permit: Option<PoolPermit>,
    views: ResourcePool,
    claim: PoolClaim,
    caller: Weak<()>,
    reply: oneshot::Sender<Result<LocalQueryResult, Error>>,
}

impl LocalQuery {
    /// Answers the questions, prepares a view for them, or leaves them for a machine on another thread.
    fn ask(self, shown: Result<AppliedState<'_, HostMachine>, Error>) -> Result<(), ReplicaFault> {
        let Self { shard, questions, is_stale, permit, views, claim, caller, reply } = self;
        if reply.is_closed() {
            return Ok(());
        }
        let Ok(AppliedState { machine: HostMachine::Other(machine), store, now }) = shown else {
            drop(reply.send(Err(shown.err().unwrap_or(Error::NoSuchShard(shard)))));
            return Ok(());
        };
        if machine.is_inline() {
            let found = find(machine, store, now, &questions, || permit.or_else(|| views.try_turn(claim)));
            let fault = found.as_ref().err().cloned();
            drop(reply.send(found.map_err(Error::from)));
            return fault.map_or(Ok(()), Err);
        }
        if is_stale && machine.is_slow() {
            // The caller would wait for us, because it cannot know whether its own question is the slow one.
            drop(reply.send(Err(Error::Overloaded(RETRY_AFTER))));
            return Ok(());
        }
        let answer = move |answers| {
            drop(reply.send(match answers {
                Ok((index, answers)) => Ok(LocalQueryResult::Answers(index, answers, None)),
                Err(why) => Err(Error::from_unasked(why, shard)),
            }));
        };
        machine.ask_for_caller(questions, caller, Box::new(answer));
        Ok(())
    }
}

/// Asks a machine on the driver's thread, or prepares a view if any of the questions takes long.
fn find(
    machine: &ReplicatedMachine,
    store: &mut ShardStore,
    now: ShardTime,
    questions: &[Bytes],
    permit: impl FnOnce() -> Option<PoolPermit>,
) -> Result<LocalQueryResult, ReplicaFault> {
    let index = store.meta().applied;
    if let [question] = questions
        && let Some(answer) = machine.short_query(store, now, question)?
    {
        return Ok(LocalQueryResult::answered(index, vec![answer], permit));
    }
    let query = |question| machine.query(store, now, question);
    if questions.iter().all(|question| machine.long_query(now, question).is_none()) {
        let answers = collect_answers(questions.iter().map(query), Bytes::len)?;
        return Ok(LocalQueryResult::answered(index, answers, permit));
    }
    let Some(permit) = permit() else { return Ok(LocalQueryResult::Busy) };
    let read = |question| {
        machine.long_query(now, question).unwrap_or_else(|| {
            let answer = query(question);
            Box::new(|_| answer)
        })
    };
    Ok(LocalQueryResult::View {
        index,
        reads: questions.iter().map(read).collect(),
        view: store.view()?,
        permit,
    })
}
