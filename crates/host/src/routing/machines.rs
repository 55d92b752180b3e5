//! Calls to shards that run a state machine of the trait [`z4_machine::RowMachine`], from any host.
//!
//! Each proposal has a request id. The shard recognizes it and does not run the command twice, so every proposal is
//! safe to repeat at the next leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use z4_multiraft::{FeedUpdate, MachineResponse, ProposalMode};
use z4_registry::RegistryCommand;
use z4_types::{ErrorKind, HostId, Index, ShardId, Term};

use super::{EligibleReplicas, Idempotency, Route, RouteAttempt, Router, is_learner};
use crate::error::Error;
use crate::local::EVENTS_WAIT;
use crate::peer_requests::{
    ChargedUser, MachineAnswer, MachineCall, MachineOperation, PeerRequest, PeerResponse, ProposeRequest,
    Query,
};
use crate::registry_shard::{self, SHARD};
use crate::request::CommandRequest;

/// What a state machine has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedResponse {
    /// The entry that contained the command, or the last entry that was applied when the questions were answered.
    pub index: Index,
    /// The term of the replica that has answered.
    pub term: Term,
    /// The answer to the command, or one for each question.
    pub answers: Vec<Bytes>,
    /// The host that has answered, or None for this one.
    pub host: Option<HostId>,
    /// Whether an earlier attempt has got no answer, and may still be on its way. That matters only if the shard
    /// doesn't remember this answer (`RowMachine::is_busy_answer`).
    pub has_open_attempt: bool,
}

/// The answer to a call, and how the router has got it.
pub(super) struct AnsweredCall {
    pub(super) answer: MachineAnswer,
    pub(super) at: RouteAttempt,
    has_open_attempt: bool,
}

impl RoutedResponse {
    /// Returns the answer to a command, or to a single question.
    ///
    /// # Errors
    /// If another host has sent none.
    pub fn into_only(mut self) -> Result<MachineResponse, Error> {
        Ok(MachineResponse { index: self.index, bytes: self.answers.pop().ok_or_else(Error::unreadable)? })
    }

    fn new(AnsweredCall { answer, at, has_open_attempt }: AnsweredCall) -> Self {
        Self {
            index: Index(answer.index),
            term: Term(answer.term),
            answers: answer.answers,
            host: at.host,
            has_open_attempt,
        }
    }
}

/// A rescue skips a thousand terms, from the term of a survivor. That can be a little behind the last term seen.
const RESCUE_TERMS_MIN: u64 = 500;

/// How far a watcher has read the events of a shard.
#[derive(Debug, Clone, Copy)]
pub struct EventCursor {
    /// The last entry whose events the watcher has.
    pub after: Index,
    /// The highest term in the answers so far.
    term: Option<u64>,
}

impl EventCursor {
    /// Returns the position of a watcher that begins after this entry.
    #[must_use]
    pub fn new(after: Index) -> Self {
        Self { after, term: None }
    }
}

impl Router {
    /// Runs a command. It takes effect once, even if the leader is lost.
    ///
    /// # Errors
    /// As [`Router::route`]. `AnswerNotKept` if the request id was used before, and the answer was too long to be kept.
    pub async fn propose(
        self: &Arc<Self>,
        route: Route<'_>,
        request: CommandRequest,
        mode: ProposalMode,
    ) -> Result<RoutedResponse, Error> {
        let (CommandRequest { command, grows, id }, ProposalMode { batch, at_commit }) = (request, mode);
        let id = id.unwrap_or_else(|| self.local.request_id()).0;
        let propose = ProposeRequest {
            command,
            grows,
            id_high: (id >> 64) as u64,
            id_low: id as u64,
            batch,
            at_commit,
        };
        self.call_machine(route, MachineOperation::Propose(propose)).await.map(RoutedResponse::new)
    }

    /// Asks questions about one state. The read is linearizable, unless `stale` names an entry: then any replica that
    /// has applied it may answer.
    ///
    /// # Errors
    /// As [`Router::route`].
    pub async fn query(
        self: &Arc<Self>,
        route: Route<'_>,
        questions: Vec<Bytes>,
        stale: Option<Index>,
    ) -> Result<RoutedResponse, Error> {
        let route = if stale.is_some() { route.stale() } else { route };
        let query = Query { questions, stale: stale.map(|index| index.0) };
        self.call_machine(route, MachineOperation::Query(query)).await.map(RoutedResponse::new)
    }

    /// Returns some events that follow `cursor`, and the cursor to ask with next. If nothing happens for some
    /// seconds, there are none. All replicas have the same events, so it does not matter which one answers next time.
    ///
    /// After a rescue, the watcher is told that it has missed events. The terms reveal a rescue even if it has not
    /// skipped the indexes of lost entries, as in release 0.2.0.
    ///
    /// # Errors
    /// As [`Router::route`].
    pub async fn events(
        self: &Arc<Self>,
        shard: ShardId,
        cursor: EventCursor,
    ) -> Result<(EventCursor, Vec<FeedUpdate>), Error> {
        let after = cursor.after;
        let ask = |who| {
            self.call_machine(
                Route { who, ..Route::new(shard, Idempotency::Reads) },
                MachineOperation::Events(after.0),
            )
        };
        let AnsweredCall { mut answer, at, .. } = ask(EligibleReplicas::AnyReplica(EVENTS_WAIT)).await?;
        // A quiet learner proves nothing. It has no election timeout, so it does not notice when it is cut off.
        let host = at.host.as_ref().unwrap_or(&self.own);
        if answer.index == after.0
            && answer.entries.is_empty()
            && self.local.registry().replica_on(shard, host).is_some_and(is_learner)
        {
            answer = ask(EligibleReplicas::AnyVoter(EVENTS_WAIT)).await?.answer;
        }

        // A new watcher knows no term yet. But if nothing happens, its index may be beyond the end of the log.
        let is_rescued = cursor.term.is_some_and(|term| answer.term >= term + RESCUE_TERMS_MIN);
        let is_quiet = answer.index == after.0 && answer.entries.is_empty();
        let term = cursor.term.max(Some(answer.term).filter(|term| *term > 0));
        if is_rescued || (is_quiet && cursor.term.is_none()) {
            let last = self.query(Route::new(shard, Idempotency::Reads), Vec::new(), None).await?.index;
            if is_rescued || last < after {
                return Ok((EventCursor { after, term }, vec![FeedUpdate::Missed(last)]));
            }
        }

        let news = answer.entries.into_iter().map(|entry| match entry.events.is_empty() {
            true => FeedUpdate::Missed(Index(entry.index)),
            false => FeedUpdate::Events { index: Index(entry.index), events: entry.events.into() },
        });
        Ok((EventCursor { after: Index(answer.index), term }, news.collect()))
    }

    /// Changes the registry.
    ///
    /// # Errors
    /// `Registry` if the change was refused. `Unknown` if it may have been made. Otherwise nothing was changed.
    pub(crate) async fn change(self: &Arc<Self>, command: &RegistryCommand) -> Result<(), Error> {
        let answer = self.propose_with_retries(SHARD, registry_shard::request(command)).await?;
        registry_shard::read_answer(&answer.bytes)
    }

    /// Does the work of [`crate::HostHandle::propose`].
    pub(crate) async fn propose_with_retries(
        self: &Arc<Self>,
        shard: ShardId,
        request: CommandRequest,
    ) -> Result<MachineResponse, Error> {
        let answered =
            self.propose(Route::new(shard, Idempotency::Safe), request, ProposalMode::default()).await;
        answered.map_err(|error| without_hosts(error, shard))?.into_only()
    }

    /// Reads the whole registry from its leader. The read is linearizable.
    pub(crate) async fn read_newest_registry(self: &Arc<Self>) -> Result<z4_registry::Registry, Error> {
        let answer = self.query_with_retries(SHARD, registry_shard::Query::Whole.encode().into()).await?;
        registry_shard::read_registry(&answer.bytes)
    }

    /// Does the work of [`crate::HostHandle::query`].
    pub(crate) async fn query_with_retries(
        self: &Arc<Self>,
        shard: ShardId,
        question: Bytes,
    ) -> Result<MachineResponse, Error> {
        let answered = self.query(Route::new(shard, Idempotency::Reads), vec![question], None).await;
        answered.map_err(|error| without_hosts(error, shard))?.into_only()
    }

    pub(super) fn call_machine<'a>(
        self: &'a Arc<Self>,
        route: Route<'a>,
        wanted: MachineOperation,
    ) -> BoxFuture<'a, Result<AnsweredCall, Error>> {
        Box::pin(async move {
            self.refuse_if_idle()?;
            let (wanted, held) = (
                &wanted,
                &self.local.reserve_for(route.claim, route.to.shard(&self.local.registry())?, &wanted)?,
            );
            let attempt = |RouteAttempt { shard, host }| async move {
                let Some(host) = host else {
                    return self.local.serve(shard, wanted.clone(), held.clone()).await;
                };
                if let MachineOperation::Propose(propose) = wanted {
                    self.local.check_version(shard, &propose.command, propose.batch)?;
                }
                let payer = ChargedUser::of(route.claim);
                let _forwarded = held
                    .as_ref()
                    .map(|held| self.count_forwarded(held.claim(), held.amount()))
                    .transpose()?;
                let question =
                    PeerRequest::Machine(MachineCall { shard: shard.0, wanted: Some(wanted.clone()), payer });
                let PeerResponse::Machine(answer) = Box::pin(self.ask(&host, shard, question)).await? else {
                    return Err(Error::unreadable());
                };
                Ok(answer)
            };

            // An attempt stays open if its outcome is unknown, or if the router stops waiting for it.
            let open_attempts = &AtomicUsize::new(0);
            let counted_attempt = |at| async move {
                open_attempts.fetch_add(1, Relaxed);
                let result: Result<_, Error> = attempt(at).await;
                if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::OutcomeUnknown) {
                    open_attempts.fetch_sub(1, Relaxed);
                }
                result
            };
            let (answer, at) = self.route(route, counted_attempt).await?;
            Ok(AnsweredCall { answer, at, has_open_attempt: open_attempts.load(Relaxed) > 0 })
        })
    }
}

/// Simplifies an error for callers that do not care which host has failed.
fn without_hosts(error: Error, shard: ShardId) -> Error {
    match error {
        Error::Unanswered(_) => Error::Unknown,
        Error::Unreachable(..) | Error::Expired => Error::NotLeader(shard),
        Error::Failed(failure) if failure.kind == ErrorKind::Unavailable => Error::NotLeader(shard),
        error => error,
    }
}
