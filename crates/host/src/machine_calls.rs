//! Calls to shards that run a state machine of the trait [`z4_machine::Apply`].
//!
//! A caller wants an answer and does not care which host leads the shard. But leaders can die, and then nobody knows
//! whether the last proposal was done. So each proposal gets a request id. It is repeated at the next leader, and the
//! shard recognizes the id and does not do it twice. For the caller, losing a leader is a delay and not an error.
//!
//! Questions change nothing and can always be repeated. A user's machine answers them on its own thread, and
//! ours on the driver's. If one of ours says that a question takes long, it is answered here, from a frozen view.
//!
//! # Invariants
//! - A proposal is repeated for [`PATIENCE_NS`] plus the time of the last answer, [`ANSWER`]. Shards remember
//!   request ids for longer than that (`multiraft/src/replicated/requests.rs`).
//! - If any attempt may have been done, the caller is not told that nothing was done.
//! - At most [`VIEWS_MAX`] views exist at a time.
//!
//! # Not here
//! - Passing a call on to the host that leads the shard: `cluster/leaders.rs`.

mod serving;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use z4_env::Clock;
use z4_machine::LongQuery;
use z4_multiraft::{
    Answer, Applied, Fault, Input, MachineRows, Mode, Proposal, Replicated, Runner, Unasked, unpack,
};
use z4_store::{ShardStore, View};
use z4_types::{Index, Kind, RequestId, ShardId, Time};

use crate::budget::Permit;
use crate::error::Error;
use crate::machine::{HostMachine, HostWrite};
use crate::machines::Machines;
use crate::registry_shard::Published;

/// How long after the first attempt a call that failed may still be tried again, nanoseconds.
const PATIENCE_NS: u64 = 10_000_000_000;
/// How long another host has for an answer. There may be an election in between.
pub(crate) const ANSWER: Duration = Duration::from_secs(8);
/// The pause between two attempts. A heartbeat usually announces a new leader earlier than the next attempt.
const PAUSE: Duration = Duration::from_millis(20);
/// How many frozen views of shards can exist at a time; more readers wait. A view keeps old pages of the database
/// and old rows in memory.
pub(crate) const VIEWS_MAX: usize = 16;

/// A command for the state machine of a shard, and how to treat it.
///
/// ```
/// # use z4_host::{Request, RequestId};
/// let request = Request::from("add 5").with_id(RequestId(7));
/// assert!(request.grows);
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command. Only the state machine understands it.
    pub command: Bytes,
    /// Whether the command takes disk space for good. If so, it is refused while the disk is full.
    pub grows: bool,
    /// Proposals with the same id are executed once and get the same answer; another command with that id is
    /// refused. Without an id, this call gets a random one.
    pub id: Option<RequestId>,
}

impl Request {
    /// Sets the request id. A caller that got no answer can then send the same request again, through any host. A
    /// shard remembers an id for ten minutes, and for at least twenty seconds if it gets very many.
    #[must_use]
    pub fn with_id(mut self, id: RequestId) -> Self {
        self.id = Some(id);
        self
    }

    /// Marks the command as one that takes no disk space for good, such as a delete.
    #[must_use]
    pub fn freeing(mut self) -> Self {
        self.grows = false;
        self
    }
}

impl<C: Into<Bytes>> From<C> for Request {
    /// Returns a request without an id, for a command that takes disk space.
    fn from(command: C) -> Self {
        Self { command: command.into(), grows: true, id: None }
    }
}

/// Calls the state machines whose replicas are on this host.
pub(crate) struct MachineCalls {
    runner: Arc<Runner<HostMachine>>,
    machines: Machines,
    registry: Published,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) views: Arc<Semaphore>,
    /// A random number in front of each request id, so that no two processes use the same ids.
    process: u64,
    next_request: AtomicU64,
}

/// What the driver's thread returns for a question.
enum Found {
    Answers(Index, Vec<Bytes>),
    /// The question takes long, and there are too many frozen views. Ask again with a permit for a view.
    Busy,
    /// The question takes long and should be answered from this view.
    View {
        index: Index,
        reads: Vec<LongQuery>,
        view: View,
        permit: OwnedSemaphorePermit,
    },
}

impl MachineCalls {
    /// Returns a caller for the state machines of this host. `process` must be a random number; it becomes part of
    /// each request id.
    pub(crate) fn new(
        runner: Arc<Runner<HostMachine>>,
        machines: Machines,
        registry: Published,
        clock: Arc<dyn Clock>,
        process: u64,
    ) -> Arc<Self> {
        let views = Arc::new(Semaphore::new(VIEWS_MAX));
        Arc::new(Self { runner, machines, registry, clock, views, process, next_request: AtomicU64::new(0) })
    }

    /// Returns a new request id.
    pub(crate) fn request_id(&self) -> RequestId {
        let number = self.next_request.fetch_add(1, Relaxed);
        RequestId(u128::from(self.process) << 64 | u128::from(number))
    }

    /// Proposes a command to a shard that this host leads, once. `held` is kept until the answer is there, even if
    /// nobody waits for it any more.
    pub(crate) async fn propose(
        &self,
        shard: ShardId,
        request: Request,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        self.propose_as(Mode::default(), shard, request, held).await
    }

    /// Does the same as [`MachineCalls::propose`], also for batches and for callers that wait only for the commit.
    pub(crate) async fn propose_as(
        &self,
        mode: Mode,
        shard: ShardId,
        request: Request,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        self.check(shard, &request.command, mode.batch)?;
        let (sender, answer) = oneshot::channel();
        let reply = Box::new(move |answer| {
            drop(sender.send(answer));
            drop(held);
        });
        let Request { command, grows, id } = request;
        let proposal = Proposal { command, grows, request: id, mode, reply };
        self.runner.send(Input::Write(shard, HostWrite::Other(proposal)));
        // A host that stops drops the reply. The command may have been proposed before.
        let answer = answer.await.map_err(|_| Error::Unknown)?;
        answer.map_err(|why| Error::from_unanswered(why, shard))
    }

    /// Keeps a command that this build does not understand out of the log. One such command refuses its whole batch.
    fn check(&self, shard: ShardId, command: &Bytes, is_batch: bool) -> Result<(), Error> {
        let kind =
            self.registry.read().unwrap_or_else(PoisonError::into_inner).shard(shard).map(|it| it.kind);
        let Some(check) = kind.and_then(|kind| self.machines.check(kind)) else { return Ok(()) };
        let checked = match is_batch {
            true => unpack(command.clone()).ok_or_else(Error::unreadable)?.iter().try_for_each(check),
            false => check(command),
        };
        checked.map_err(|why| {
            // The leader may run a newer build.
            match self.runner.leaders().of(shard).is_some_and(|leader| leader.here) {
                true => Error::BadCall(format!(
                    "the state machine has refused the command, so nothing was done: {why}"
                )),
                false => Error::NotLeader(shard),
            }
        })
    }

    /// Asks a shard that this host leads. The read is linearizable.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        question: Bytes,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        self.query_many(shard, vec![question], None, held).await.map(only_answer)
    }

    /// Asks the replica on this host, which may be behind the leader. The replica must have applied the entry
    /// `at_least`.
    pub(crate) async fn query_stale(
        &self,
        shard: ShardId,
        question: Bytes,
        at_least: Index,
        held: Option<Arc<Permit>>,
    ) -> Result<Answer, Error> {
        self.query_many(shard, vec![question], Some(at_least), held).await.map(only_answer)
    }

    /// Asks several questions about the same state, and returns its index and the answers. The read is linearizable,
    /// unless `stale` names the entry that the replica must have applied.
    pub(crate) async fn query_many(
        &self,
        shard: ShardId,
        questions: Vec<Bytes>,
        stale: Option<Index>,
        held: Option<Arc<Permit>>,
    ) -> Result<(Index, Vec<Bytes>), Error> {
        let (mut permit, mut is_retry) = (None, false);
        loop {
            let (reply, found) = oneshot::channel();
            let views = Arc::clone(&self.views);
            let asking = Asking { shard, questions: questions.clone(), permit: permit.take(), views, reply };
            if let Some(at_least) = stale {
                self.runner.look(move |driver| {
                    // The caller is told about a fault. A stale read does not stop the host.
                    drop(asking.ask(crate::handle::applied(driver, shard, at_least).map(|(_, shown)| shown)));
                });
            } else {
                let refused = move |why| Error::from_refused(why, shard);
                self.runner
                    .send(Input::Read(shard, Box::new(move |shown| asking.ask(shown.map_err(refused)))));
            }
            let (index, reads, view, held_by_view) = match found.await.unwrap_or(Err(Error::Stopping))? {
                Found::Answers(index, answers) => return Ok((index, answers)),
                Found::Busy => {
                    let free = Arc::clone(&self.views).acquire_owned().await;
                    permit = Some(free.map_err(|_| Error::Stopping)?);
                    continue;
                }
                Found::View { index, reads, view, permit } => (index, reads, view, (permit, held.clone())),
            };
            let answer = tokio::task::spawn_blocking(move || {
                let answer: Result<_, _> = reads.into_iter().map(|read| read(&MachineRows(&view))).collect();
                // Even if the caller has stopped waiting, the view counts until it is gone.
                drop(view);
                drop(held_by_view);
                answer
            });
            match answer.await.map_err(|_| Error::Stopping)? {
                // The base was reopened, and the view with it.
                Err(Fault { kind: Kind::Unavailable, .. }) if !is_retry => is_retry = true,
                answer => return answer.map(|answers| (index, answers)).map_err(storage),
            }
        }
    }
}

/// Questions on their way to the driver's thread.
struct Asking {
    shard: ShardId,
    questions: Vec<Bytes>,
    permit: Option<OwnedSemaphorePermit>,
    views: Arc<Semaphore>,
    reply: oneshot::Sender<Result<Found, Error>>,
}

impl Asking {
    /// Answers the questions, prepares a view for them, or leaves them for a machine on another thread.
    fn ask(self, shown: Result<Applied<'_, HostMachine>, Error>) -> Result<(), Fault> {
        let Self { shard, questions, permit, views, reply } = self;
        let Ok(Applied { machine: HostMachine::Other(machine), store, now }) = shown else {
            drop(reply.send(Err(shown.err().unwrap_or(Error::NoSuchShard(shard)))));
            return Ok(());
        };
        if machine.is_inline() {
            let found =
                find(machine, store, now, &questions, || permit.or_else(|| views.try_acquire_owned().ok()));
            let fault = found.as_ref().err().cloned();
            drop(reply.send(found.map_err(storage)));
            return fault.map_or(Ok(()), Err);
        }
        let answer = move |answers| {
            drop(reply.send(match answers {
                Ok((index, answers)) => Ok(Found::Answers(index, answers)),
                Err(Unasked::Refused(why)) => Err(Error::from_refused(why, shard)),
                Err(Unasked::Failed(why)) => Err(Error::Machine(shard, why)),
            }));
        };
        machine.ask(store, now, questions, Box::new(answer));
        Ok(())
    }
}

/// Asks a machine on the driver's thread, or prepares a view if any of the questions takes long.
fn find(
    machine: &Replicated,
    store: &mut ShardStore,
    now: Time,
    questions: &[Bytes],
    permit: impl FnOnce() -> Option<OwnedSemaphorePermit>,
) -> Result<Found, Fault> {
    let index = store.meta().applied;
    if let [question] = questions
        && let Some(answer) = machine.short_query(store, question)?
    {
        return Ok(Found::Answers(index, vec![answer]));
    }
    let query = |question| machine.query(store, now, question);
    if questions.iter().all(|question| machine.long_query(now, question).is_none()) {
        return Ok(Found::Answers(index, questions.iter().map(query).collect::<Result<_, _>>()?));
    }
    let Some(permit) = permit() else { return Ok(Found::Busy) };
    let read = |question| {
        machine.long_query(now, question).unwrap_or_else(|| {
            let answer = query(question);
            Box::new(|_| answer)
        })
    };
    Ok(Found::View { index, reads: questions.iter().map(read).collect(), view: store.view()?, permit })
}

fn only_answer((index, mut answers): (Index, Vec<Bytes>)) -> Answer {
    Answer { index, bytes: answers.pop().expect("each question has an answer") }
}

fn storage(Fault { kind, what }: Fault) -> Error {
    Error::Storage(kind, what)
}

/// Decides whether a call that failed is made again.
pub(crate) struct Attempts<'c> {
    clock: &'c dyn Clock,
    until: u64,
    /// Whether one of the attempts may have succeeded without an answer.
    in_doubt: bool,
}

impl<'c> Attempts<'c> {
    pub(crate) fn new(clock: &'c dyn Clock) -> Self {
        Self { clock, until: clock.monotonic_ns() + PATIENCE_NS, in_doubt: false }
    }

    /// Waits until it is time for the next attempt, after one that ended with `error`.
    ///
    /// # Errors
    /// If there should be no other attempt: what to tell the caller.
    pub(crate) async fn again(&mut self, error: Error) -> Result<(), Error> {
        self.in_doubt |= error == Error::Unknown;
        let passes = matches!(error, Error::Unknown | Error::NotLeader(_) | Error::ReplicaStopped(_));
        if passes && self.clock.monotonic_ns() < self.until {
            tokio::time::sleep(PAUSE).await;
            return Ok(());
        }
        Err(if self.in_doubt { Error::Unknown } else { error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use z4_env::RealClock;

    #[tokio::test]
    async fn if_one_attempt_may_have_been_done_the_outcome_is_unknown() {
        let clock = RealClock::new();
        let mut attempts = Attempts::new(&clock);
        assert_eq!(attempts.again(Error::NotLeader(ShardId(1))).await, Ok(()));
        assert_eq!(attempts.again(Error::Stopping).await, Err(Error::Stopping));
        assert_eq!(attempts.again(Error::Unknown).await, Ok(()));
        assert_eq!(attempts.again(Error::Stopping).await, Err(Error::Unknown));
        attempts.until = 0;
        assert_eq!(attempts.again(Error::NotLeader(ShardId(1))).await, Err(Error::Unknown));
    }
}
