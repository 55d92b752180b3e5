//! The steps of a salvage, in their order.
//!
//! Replicas cut their blocks in different places, so each may have a part of what the others lack. They can help each
//! other only at the same index, so all pause and go as far as they can. The one that gets furthest is *chosen*.
//!
//! Nothing changes before the mended rows are on its disk. Until then, a failure only ends the pause.

use std::time::Duration;

use futures_util::future::join_all;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep, timeout};
use z4_host::{SalvageRequest, SalvageStatus};
use z4_types::values::things;
use z4_types::{ErrorKind, Failure, HostId, Index, SalvageLosses, hex};

use super::rpcs::{FILL, Keys, MEND, OPEN, ORDER, READ, REPLACE, STAGE, interrupted};
use super::{Request, SalvageReport, larger_cure};
use crate::Service;
use crate::recovery::refusal;
use crate::rpc::{Rpc, RpcMessage};

/// How long a replica may take to answer an order. It is well below the time after which its pause ends.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long we wait for the end of a failed snapshot, or of the pause of an interrupted salvage.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long we wait for replicas that get no further.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica may take for a checkpoint.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(60);
/// A disk that hangs must not pause the shard for ever.
const JOB_TIMEOUT: Duration = Duration::from_secs(3_600);

struct Job<'a> {
    service: &'a Service,
    request: &'a Request,
    /// The name of the shard.
    name: &'a str,
    /// The hosts of all its replicas, also of learners.
    hosts: Vec<&'a HostId>,
}

#[derive(Clone)]
struct Replica<'a> {
    host: &'a HostId,
    status: SalvageStatus,
}

pub(super) async fn run(service: &Service, request: &Request) -> Result<SalvageReport, Failure> {
    let registry = service.handle().registry();
    let shard = registry.shard(request.shard).ok_or(z4_host::Error::NoSuchShard(request.shard))?;
    let job = Job {
        service,
        request,
        name: &shard.name,
        hosts: shard.replicas.iter().map(|replica| &replica.host).collect(),
    };

    let ended = tokio::select! {
        ended = job.salvage() => ended,
        failure = job.keep_alive() => Err(failure),
        () = sleep(JOB_TIMEOUT) => Err(refusal("the salvage has not finished within an hour; check for a hung disk")),
    };
    drop(job.order_all(SalvageRequest::Resume).await);
    ended
}

pub(super) fn silent(host: &HostId) -> Failure {
    refusal(format!(
        "host {host} is not responding, and may have a good copy; start it (with empty directories if its disk is lost), and repeat the command"
    ))
}

impl<'a> Job<'a> {
    async fn salvage(&self) -> Result<SalvageReport, Failure> {
        let mut others = self.pause().await?;
        others.sort_by_key(|Replica { status, .. }| (status.can_lead, status.applied, !status.is_discarded));
        let chosen = others.pop().filter(|chosen| chosen.status.can_lead);
        let chosen = chosen.ok_or_else(|| self.incurable("no voter can read its log"))?;

        let state = |replica: &Replica<'_>| (replica.status.applied, replica.status.digest);
        let (donors, apart): (Vec<_>, Vec<_>) =
            others.iter().partition(|other| state(other) == state(&chosen));
        let gaps = self.gather(&chosen, &donors).await?;

        // With discarded rows, the shard needs a salvage even if nothing is lost.
        if gaps.is_empty() && !chosen.status.is_discarded {
            return Err(refusal(
                "each damaged row has a good copy on some host, and is being repaired from that copy; wait for the repair to finish",
            ));
        }
        let may_still_help = apart.iter().any(|other| !other.status.is_discarded);
        if may_still_help && !chosen.status.is_lost {
            return Err(refusal(
                "the replicas are still trying to repair each other; wait until `z4t status` says \"no good copy\"",
            ));
        }

        // A preview has all that it needs, so the shard can go on.
        if self.request.confirm.is_none() {
            self.order_all(SalvageRequest::Resume).await?;
        }
        let losses = self.mend(&chosen, &apart).await?;
        let report = SalvageReport { fingerprint: fingerprint(&gaps, &losses), losses };
        match &self.request.confirm {
            None => Ok(report),
            Some(confirmed) if *confirmed == report.fingerprint => {
                self.replace(&chosen, &others).await.map(|()| report)
            }
            Some(_) => Err(refusal(
                "the expected losses have changed since the preview; repeat the command to see them",
            )),
        }
    }

    /// Pauses the replicas that have rows, as close to each other as they can get, and returns them.
    async fn pause(&self) -> Result<Vec<Replica<'a>>, Failure> {
        // A leader may have begun a snapshot before it knew of its damage. The receiver gives up after a while.
        let deadline = Instant::now() + TURN_TIMEOUT;
        let is_busy = |replica: &Replica<'_>| replica.status.is_busy;
        while self.order_all(SalvageRequest::Look).await?.iter().any(is_busy) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let mut replicas = self.damaged(SalvageRequest::Look).await?;
        while !replicas.iter().all(|replica| replica.status.is_paused) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            replicas = self.damaged(SalvageRequest::PauseAt(Index(0))).await?;
        }

        // Nothing is answered any more, so this includes every write that was.
        let target = replicas.iter().map(|replica| replica.status.commit).max().unwrap_or_default();
        let mut deadline = Instant::now() + ARRIVAL_TIMEOUT;
        loop {
            let before =
                std::mem::replace(&mut replicas, self.damaged(SalvageRequest::PauseAt(target)).await?);
            if !replicas.iter().all(|replica| replica.status.is_paused) {
                return Err(interrupted().into());
            }
            if before.iter().zip(&replicas).any(|(before, now)| before.status.applied != now.status.applied) {
                deadline = Instant::now() + ARRIVAL_TIMEOUT;
            }
            if replicas.iter().all(|replica| replica.status.has_arrived) || Instant::now() >= deadline {
                return Ok(replicas);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Gives an order to all replicas, and returns those that have rows. Refuses unless all of these are damaged.
    async fn damaged(&self, order: SalvageRequest) -> Result<Vec<Replica<'a>>, Failure> {
        let name = self.name;
        let mut replicas = self.order_all(order).await?;
        replicas.retain(|Replica { status, .. }| status.applied > Index(0) || status.is_busy);

        if let Some(Replica { host, .. }) =
            replicas.iter().find(|Replica { status, .. }| !status.is_damaged && !status.is_busy)
        {
            return Err(refusal(format!(
                "there is nothing to discard: host {host} has a good copy of shard {name}, and the other \
                 replicas are repairing themselves from it"
            )));
        }
        if let Some(Replica { host, .. }) = replicas.iter().find(|replica| replica.status.is_busy) {
            return Err(refusal(format!(
                "the replica on host {host} is getting a copy, is rebuilding its log, or differs from the others; see `z4t status`"
            )));
        }
        Ok(replicas)
    }

    /// Gives the chosen replica all that the donors can read in its gaps. Returns the gaps that are left.
    async fn gather(&self, chosen: &Replica<'_>, donors: &[&Replica<'_>]) -> Result<Vec<Keys>, Failure> {
        let id = self.request.id;
        let mut gaps = self.on(chosen.host, &OPEN, (id, chosen.status.applied)).await?;
        for donor in donors {
            let theirs = self.on(donor.host, &OPEN, (id, chosen.status.applied)).await?;
            for mut rest in gaps.clone() {
                while !rest.is_empty() {
                    let (keys, rows) = self.on(donor.host, &READ, (id, rest.clone())).await?;
                    rest.start.clone_from(&keys.end);
                    gaps = self.on(chosen.host, &FILL, (id, (keys, rows), theirs.clone())).await?;
                }
            }
        }
        Ok(gaps)
    }

    async fn mend(&self, chosen: &Replica<'_>, apart: &[&Replica<'_>]) -> Result<SalvageLosses, Failure> {
        let waiting = chosen.status.stuck_entries;
        let mut losses = self.on(chosen.host, &MEND, (self.request.id, waiting > 0)).await?;
        if waiting > 0 {
            let text = format!(
                "the shard then applies {} from its log without the lost rows; commands that were already \
                 answered may have different outcomes",
                things(waiting, "waiting write")
            );
            losses.add("log", "", "", &text);
        }
        for Replica { host, .. } in apart {
            losses.add(
                "replica",
                "",
                "",
                &format!(
                    "the replica on host {host} has stopped at a different log entry, so its rows cannot be used"
                ),
            );
        }
        Ok(losses)
    }

    async fn replace(&self, chosen: &Replica<'_>, others: &[Replica<'_>]) -> Result<(), Failure> {
        self.on(chosen.host, &STAGE, self.request.id).await?;
        for other in others {
            self.order(other.host, SalvageRequest::Discard).await?;
        }
        for Replica { host, .. } in others {
            let no_checkpoint = |_| {
                refusal(format!(
                    "host {host} cannot write a checkpoint; free some disk space, and repeat the command"
                ))
            };
            timeout(DISCARD_TIMEOUT, self.until(host, SalvageRequest::Discard, |status| status.is_discarded))
                .await
                .map_err(no_checkpoint)??;
        }

        self.on(chosen.host, &REPLACE, self.request.id).await?;
        self.until(chosen.host, SalvageRequest::Look, |status| !status.is_damaged).await
    }

    /// Repeats an order to a paused replica until it `is_done`.
    async fn until(
        &self,
        host: &HostId,
        order: SalvageRequest,
        is_done: fn(&SalvageStatus) -> bool,
    ) -> Result<(), Failure> {
        loop {
            match self.order(host, order).await? {
                status if is_done(&status) => return Ok(()),
                status if status.is_paused => sleep(POLL_INTERVAL).await,
                _ => return Err(interrupted().into()),
            }
        }
    }

    /// Prolongs the pauses during long steps. Returns when a host no longer answers.
    async fn keep_alive(&self) -> Failure {
        loop {
            sleep(10 * POLL_INTERVAL).await;
            if let Err(failure) = self.order_all(SalvageRequest::Look).await {
                return failure;
            }
        }
    }

    async fn order_all(&self, order: SalvageRequest) -> Result<Vec<Replica<'a>>, Failure> {
        let answers = join_all(Vec::from_iter(self.hosts.iter().map(|host| self.order(host, order)))).await;
        self.hosts.iter().zip(answers).map(|(host, status)| Ok(Replica { host, status: status? })).collect()
    }

    async fn order(&self, host: &HostId, order: SalvageRequest) -> Result<SalvageStatus, Failure> {
        let answer = timeout(ORDER_TIMEOUT, self.on(host, &ORDER, (self.request.id, order))).await;
        answer.ok().and_then(Result::ok).ok_or_else(|| silent(host))
    }

    async fn on<A: RpcMessage, R: RpcMessage>(
        &self,
        host: &HostId,
        rpc: &Rpc<A, R>,
        arguments: A,
    ) -> Result<R, Failure> {
        let answer = rpc.run_at(self.service, host, self.request.shard, arguments).await;

        // A client would repeat a temporary error, and only get the result of this job again.
        answer.map_err(|error| match error.kind() {
            ErrorKind::Conflict => error.into(),
            ErrorKind::Unavailable | ErrorKind::OutcomeUnknown => silent(host),
            ErrorKind::Corrupt | ErrorKind::Internal => self.incurable(&error.to_string()),
            _ => refusal(format!("the salvage failed on host {host}; repeat the command ({error})")),
        })
    }

    fn incurable(&self, why: &str) -> Failure {
        refusal(format!(
            "shard {} cannot be salvaged ({why}); if a second attempt fails in the same way, {}",
            self.name,
            larger_cure(self.name)
        ))
    }
}

/// Sums up what is lost, in a form that also tells a reader of the audit trail how much it was.
fn fingerprint(gaps: &[Keys], losses: &SalvageLosses) -> String {
    // The other losses lie within the gaps too, but their list changes while the shard is in use.
    let gone = losses
        .named
        .iter()
        .filter(|loss| ["task-lost", "task-cancelled", "key-lost", "log"].contains(&loss.kind.as_str()));
    let names = Vec::from_iter(gone.map(|loss| &loss.name));
    let bytes = postcard::to_vec(&(gaps, &losses.tasks, names)).expect("the lengths of all lists are known");

    let tasks: u64 = losses.tasks.values().sum();
    let keys = losses.named.iter().filter(|loss| loss.kind == "key-lost").count();
    format!("{tasks}-tasks-{keys}-keys-{}", hex(&digest(&SHA256, &bytes).as_ref()[..8]))
}
