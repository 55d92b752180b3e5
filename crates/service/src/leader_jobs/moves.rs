//! Moves buckets away from a task shard that this host leads, by doing what a [`BucketMover`] says.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use z4_env::LogLimiter;
use z4_host::{Error, Idempotency, LeaderContext, reply};
use z4_registry::{BucketMove, RegistryCommand};
use z4_task_shard::{BucketMover, MoveAction, MoveResult};
use z4_tasks::{MoveCommand, MoveOperation};
use z4_types::Failure;

use crate::call::CallContext;
use crate::rpc::{Proposal, outcome};
use crate::session::Session;

/// How many rows one step copies or deletes. Other calls wait meanwhile, so larger steps make a move faster and the
/// slowest pushes slower.
const STEP_ROWS: u32 = 512;
/// How long it usually takes until this host's copy of the registry shows a change.
const REGISTRY_LAG: Duration = Duration::from_millis(5);
/// How often the log says that a move is held up.
const WARNING_GAP: Duration = Duration::from_secs(10);

/// How often a move that cannot begin yet is looked at again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the standby may take to catch up before it is asked again, and the pause after a failure.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(60);
const STANDBY_RETRY: Duration = Duration::from_secs(1);

/// Carries out the moves whose source is this shard.
pub(super) async fn run(session: Session, mut leadership: LeaderContext) {
    let (handle, shard) = (session.service().handle(), leadership.shard);
    loop {
        let registry = handle.registry();
        if let Some(order) = registry.buckets.current_move().filter(|order| order.from == shard) {
            carry_out(&session, *order).await;
            sleep(REGISTRY_LAG).await;
        } else if let Some(next) = registry.next_move().filter(|next| next.from == shard) {
            sleep(if begin(session.call(), next).await { REGISTRY_LAG } else { POLL_INTERVAL }).await;
        } else {
            leadership.registry_changed().await;
        }
    }
}

/// Begins a part of the move `next`. Returns whether it has.
async fn begin(call: CallContext<'_>, next: BucketMove) -> bool {
    // A move cannot be called off, so it does not begin before the target works.
    if call.handle().leader(next.to).is_none() {
        return false;
    }
    let chosen = call
        .handle()
        .router()
        .local
        .look_at(next.from, move |driver| BucketMover::choose(next, driver))
        .await;
    let Ok(Some(begin)) = chosen else { return false };
    call.handle().change(RegistryCommand::Buckets(begin)).await.is_ok()
}

async fn carry_out(session: &Session, order: BucketMove) {
    let (BucketMove { from, to, buckets, .. }, started) = (order, Instant::now());
    let (mut mover, warnings) = (BucketMover::new(order, STEP_ROWS), LogLimiter::new(WARNING_GAP));
    let mut may_delete = false;
    while let Some(action) = mover.action().filter(|_| session.service().handle().leads(from)) {
        if !may_delete
            && matches!(action, MoveAction::Source(MoveCommand { step: MoveOperation::Delete(_), .. }))
        {
            wait_for_standby(session, order).await;
            may_delete = true;
        }

        let began = Instant::now();
        let result = timeout(mover.timeout(), act(session.call(), order, action)).await;
        let result = result.unwrap_or_else(|_| Err(Error::Unknown.into())).unwrap_or_else(|error| {
            if warnings.allow(started.elapsed().as_nanos() as u64).is_some() {
                tracing::warn!(%buckets, %from, %to, %error, "a step of moving buckets has failed; it is repeated");
            }
            MoveResult::Failed
        });
        let rest = mover.done(result, began.elapsed());
        if !rest.is_zero() {
            sleep(rest).await;
        }
    }
}

/// Waits until the standby has the target's copy. If it got the source's deletion first, a takeover would lose tasks of
/// any age. The target serves the buckets meanwhile.
async fn wait_for_standby(session: &Session, BucketMove { from, to, buckets, .. }: BucketMove) {
    let started = Instant::now();
    let warnings = LogLimiter::new(WARNING_GAP);
    while !matches!(
        timeout(STANDBY_TIMEOUT, session.service().handle().wait_for_standby(to)).await,
        Ok(Ok(()))
    ) {
        if warnings.allow(started.elapsed().as_nanos() as u64).is_some() {
            tracing::warn!(%buckets, %from, %to, "a move of buckets waits for the standby; see `z4t status`");
        }
        sleep(STANDBY_RETRY).await;
    }
}

async fn act(call: CallContext<'_>, order: BucketMove, action: MoveAction) -> Result<MoveResult, Failure> {
    let local = &call.handle().router().local;
    Ok(match action {
        MoveAction::Source(step) => {
            let (reply, answer) = reply();
            local.write(order.from, BucketMover::proposal(step, reply));
            MoveResult::State(answer.await.unwrap_or(Err(Error::Unknown))?)
        }
        MoveAction::Target(step) => {
            let proposal = Proposal::own(&z4_tasks::command::Command::Move(Box::new(step)));
            MoveResult::State(call.propose(order.to, Idempotency::Safe, proposal, outcome!(MoveState)).await?)
        }
        MoveAction::Read(read) => local.look_at(order.from, move |driver| read.run(driver)).await?,
        MoveAction::Registry(command) => {
            call.handle().change(RegistryCommand::Buckets(command)).await.map(|()| MoveResult::Registered)?
        }
    })
}
