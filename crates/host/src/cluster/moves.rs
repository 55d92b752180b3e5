//! Moves buckets away from the task shards that this host leads, by doing what a [`Mover`] says.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use z4_env::LogLimiter;
use z4_multiraft::{Driver, Input};
use z4_registry::{Command, Move};
use z4_tasks::{MoveState, MoveStep};
use z4_types::{Kind, ShardId};

use super::{Cluster, PASS};
use crate::ask::{Answer, Question};
use crate::error::Error;
use crate::machine::HostMachine;
use crate::machine_calls::ANSWER;
use crate::mover::{MoveAction, MoveResult, Mover};
use crate::shard::reply;

/// How many rows one step copies or deletes. Other calls wait meanwhile, so larger steps make a move faster and the
/// slowest pushes slower.
const STEP_ROWS: u32 = 256;
/// How long it usually takes until this host's copy of the registry shows a change.
const REGISTRY_LAG: Duration = Duration::from_millis(5);
/// How often the log says that a move is held up.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// Looks for moves until the host stops.
pub(super) async fn run(this: Weak<Cluster>) {
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        let has_worked = cluster.work_on_moves().await;
        drop(cluster);
        sleep(if has_worked { REGISTRY_LAG } else { PASS }).await;
    }
}

impl Cluster {
    /// Carries out the running move or begins the next one, if this host leads the source. Returns whether it has.
    async fn work_on_moves(self: &Arc<Self>) -> bool {
        let registry = self.registry();
        if let Some(order) = registry.buckets.current_move().filter(|order| self.leads(order.from)) {
            self.carry_out(*order).await;
            return true;
        }
        let Some(next) = registry.next_move().filter(|next| self.leads(next.from)) else {
            return false;
        };
        // A move cannot be called off, so it does not begin before the target works.
        if !self.leads(next.to) && self.leader_of(next.to).is_none() {
            return false;
        }
        let Ok(Some(begin)) = self.with_driver(move |driver| Mover::choose(next, driver)).await else {
            return false;
        };
        self.change(Command::Buckets(begin)).await.is_ok()
    }

    async fn carry_out(self: &Arc<Self>, order: Move) {
        let Move { from, to, buckets, .. } = order;
        let (mut mover, warnings) = (Mover::new(order, STEP_ROWS), LogLimiter::new(WARNING_GAP));
        while let Some(action) = mover.action() {
            if !self.leads(from) || self.is_stopped() {
                return;
            }
            let began = self.clock.monotonic_ns();
            let result =
                timeout(mover.patience(), self.act(order, action)).await.unwrap_or(Err(Error::Unknown));
            let result = result.unwrap_or_else(|error| {
                if warnings.allow(began).is_some() {
                    tracing::warn!(%buckets, %from, %to, %error, "a step of moving buckets has failed; it is repeated");
                }
                MoveResult::Failed
            });
            let rest = mover.done(result, Duration::from_nanos(self.clock.monotonic_ns() - began));
            if !rest.is_zero() {
                sleep(rest).await;
            }
        }
    }

    async fn act(self: &Arc<Self>, order: Move, action: MoveAction) -> Result<MoveResult, Error> {
        match action {
            MoveAction::Source(step) => self.step_here(order.from, step).await.map(MoveResult::State),
            MoveAction::Target(step) => self.step_at_leader(order.to, step).await.map(MoveResult::State),
            MoveAction::Read(read) => self.with_driver(move |driver| read.run(driver)).await,
            MoveAction::Registry(command) => {
                self.change(Command::Buckets(command)).await.map(|()| MoveResult::Registered)
            }
        }
    }

    /// Proposes a step of a move to a shard that this host leads.
    pub(super) async fn step_here(&self, shard: ShardId, step: MoveStep) -> Result<Box<MoveState>, Error> {
        let (reply, answer) = reply(Some);
        self.runner.send(Input::Write(shard, Mover::proposal(step, reply)));
        answer.await.unwrap_or(Err(Error::Unknown))
    }

    async fn step_at_leader(&self, shard: ShardId, step: MoveStep) -> Result<Box<MoveState>, Error> {
        if self.leads(shard) {
            return self.step_here(shard, step).await;
        }
        let (host, address) = self.leader_of(shard).ok_or(Error::NotLeader(shard))?;
        match self.call(&host, &address, &Question::Move(shard, Box::new(step)), ANSWER).await? {
            Answer::MoveState(state) => Ok(state),
            Answer::Failed(kind, text) => Err(Error::Peer(kind, text)),
            _ => Err(Error::Peer(Kind::Unavailable, format!("host {host} no longer leads shard {shard}"))),
        }
    }

    async fn with_driver<T: Send + 'static>(
        &self,
        look: impl FnOnce(&mut Driver<HostMachine>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        self.runner.look(move |driver| drop(reply.send(look(driver))));
        answer.await.map_err(|_| Error::Stopping)
    }
}
