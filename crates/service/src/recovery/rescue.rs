//! Goes on without hosts that are lost for good. [`Fate`] chooses the copies.
//!
//! The order makes it safe to stop anywhere. First all survivors refuse the lost hosts, so that these can never make a
//! majority again. Then the registry gets a leader, and records the plan. Only then do the other shards change.

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use z4_host::{Fate, Fenced, Pauses, Survivor, Takeover};
use z4_registry::RecoveryCommand;
use z4_types::{Failure, HostId, Renewal, ShardId, Term};

use super::{LONG_POLL_TIMEOUT, Recovery, refusal, too_slow};
use crate::Service;
use crate::step::Step;

/// What a rescue does with one shard.
#[derive(Debug, Clone)]
pub struct ShardFate {
    /// The shard.
    pub shard: ShardId,
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub fate: Fate,
    /// All its replicas on the surviving hosts.
    pub copies: Vec<Survivor>,
}

/// Refuses the given hosts for good, and describes the replicas of this one.
pub(super) static CENSUS: Step<Fenced, Vec<Survivor>> = Step::new("recovery.census", |here, lost| {
    Box::pin(async move {
        let host = here.service.handle().identity().host.clone();
        here.service.handle().fence(lost).await?;
        here.local().look(move |driver| Survivor::all(&host, driver)).await
    })
});

/// The arguments are the voter, the learners and the floor. The answer is the new term.
static TAKE_OVER: Step<(u64, Vec<u64>, u64), Option<u64>> =
    Step::new("recovery.take-over", |here, (voter, learners, floor)| {
        let (shard, takeover) =
            (here.shard, Takeover { voter, learners, renewal: Renewal { floor, is_restore: false } });
        Box::pin(here.local().look(move |driver| driver.take_over(shard, &takeover).map(|term| term.0)))
    });

static FOLLOW: Step<u64, ()> = Step::new("recovery.follow", |here, term| {
    let shard = here.shard;
    Box::pin(here.local().look(move |driver| driver.follow_takeover(shard, Term(term))))
});

pub(super) fn offer(service: &Service) {
    CENSUS.offer(service);
    TAKE_OVER.offer(service);
    FOLLOW.offer(service);
}

impl Recovery<'_> {
    /// Says what a rescue without the `lost` hosts would do. Changes nothing, and needs no majority.
    pub async fn plan_rescue(self, lost: &[HostId]) -> Result<Vec<ShardFate>, Failure> {
        self.require_admin()?;
        if let Some(host) = lost.iter().find(|host| self.0.handle().registry().host(host).is_none()) {
            return Err(refusal(format!("there is no host {host}; `z4t host list` shows the hosts")));
        }
        if let Some(host) = lost.iter().find(|host| **host == self.0.handle().identity().host) {
            return Err(refusal(format!("you are talking to host {host}; choose one that survives with -t")));
        }
        self.census(lost, &Fenced::new()).await
    }

    /// Carries out that plan, and returns it. Shards without a copy begin again, but only if they are named in `empty`.
    ///
    /// # Errors
    /// `Conflict` if a lost host answers, or if another one does not.
    pub async fn rescue(self, lost: &[HostId], empty: &[String]) -> Result<Vec<ShardFate>, Failure> {
        let (mut plan, registry) = (self.plan_rescue(lost).await?, self.0.handle().registry());
        check(&mut plan, empty)?;
        let fenced: Fenced = registry
            .members()
            .filter(|host| lost.contains(&host.id))
            .map(|host| (host.id.clone(), host.instance))
            .collect();
        for host in fenced.keys() {
            if self.0.handle().answers(host).await {
                return Err(refusal(format!(
                    "host {host} is running; if you really want to give up its data, stop it first"
                )));
            }
        }
        let is_done = plan.iter().all(|shard| matches!(shard.fate, Fate::Intact))
            && !lost.iter().any(|host| registry.holds_replicas(host));
        if is_done && fenced.is_empty() && !registry.recovery.is_settling {
            return Ok(plan);
        }
        let of_registry = self.census(lost, &fenced).await?.remove(0);
        self.carry_out(&of_registry, self.next_floor()).await?;
        let mut pauses = Pauses::default();
        while self.0.until(self.0.deadline.sooner(LONG_POLL_TIMEOUT)).cluster().catch_up().await.is_err() {
            self.0.pause(&mut pauses, too_slow("the registry has no leader yet")).await?;
        }
        // This host may not have known all hosts and shards until now.
        let (mut plan, floor) = (self.census(lost, &fenced).await?, self.next_floor());
        plan[0] = of_registry;
        check(&mut plan, empty)?;
        let shards = plan.iter().filter_map(|shard| shard.fate.survivors(shard.shard)).collect();
        self.record(RecoveryCommand::Rescue { floor, lost: lost.to_vec(), shards }).await?;
        for some in plan[1..].chunks(64) {
            try_join_all(Vec::from_iter(some.iter().map(|shard| self.carry_out(shard, floor)))).await?;
        }
        self.settle(floor).await.map(|()| plan)
    }

    /// Returns the fates of all shards. The first one is the registry's.
    async fn census(self, lost: &[HostId], fenced: &Fenced) -> Result<Vec<ShardFate>, Failure> {
        let (call, registry) =
            (self.0.until(self.0.deadline.sooner(2 * LONG_POLL_TIMEOUT)), self.0.handle().registry());
        registry.shard(ShardId(0)).ok_or(z4_host::Error::NotJoined)?;
        let hosts: Vec<_> =
            registry.members().map(|host| &host.id).filter(|host| !lost.contains(host)).collect();
        let answers = join_all(Vec::from_iter(
            hosts.iter().map(|host| call.on_host(host, ShardId(0), &CENSUS, fenced.clone())),
        ))
        .await;
        let mut copies = BTreeMap::<_, Vec<_>>::new();
        for (host, answer) in hosts.into_iter().zip(answers) {
            let silent = |_| {
                refusal(format!(
                    "host {host} does not answer; start it, or add it to --lost if its data is gone for good"
                ))
            };
            for copy in answer.map_err(silent)? {
                if registry.replicas_of(copy.shard).iter().any(|replica| replica.id == copy.replica) {
                    copies.entry(copy.shard).or_default().push(copy);
                }
            }
        }
        Ok(Vec::from_iter(registry.shards.iter().map(|shard| {
            let copies = copies.remove(&shard.id).unwrap_or_default();
            ShardFate { shard: shard.id, name: shard.name.clone(), fate: Fate::of(&copies), copies }
        })))
    }

    async fn carry_out(
        self,
        ShardFate { shard, name, fate, copies }: &ShardFate,
        floor: u64,
    ) -> Result<(), Failure> {
        let (followers, term) = match fate {
            Fate::Intact => (&copies[..], 0),
            Fate::Continues(copies) => {
                let learners = copies[1..].iter().map(|copy| copy.replica).collect();
                let term = self
                    .0
                    .on_host(&copies[0].host, *shard, &TAKE_OVER, (copies[0].replica, learners, floor))
                    .await?;
                (&copies[1..], term.ok_or_else(|| too_slow(&format!("the copy of shard {name} is busy")))?)
            }
            Fate::Lost if *shard != ShardId(0) => {
                self.write_restore(floor, name, 0, None).await?;
                return self.start_loaded(std::slice::from_ref(name), floor, false).await;
            }
            Fate::Lost | Fate::Forked => return Err(too_slow("the copies have changed meanwhile")),
        };
        for copy in followers {
            self.0.on_host(&copy.host, *shard, &FOLLOW, term).await?;
        }
        Ok(())
    }
}

/// Gives up the shards in `empty`, and checks that all others can go on.
fn check(plan: &mut [ShardFate], empty: &[String]) -> Result<(), Failure> {
    for name in empty {
        let is_hurt = |shard: &ShardFate| {
            matches!(shard.fate, Fate::Lost) || shard.copies.iter().all(|copy| copy.trouble.is_some())
        };
        let shard = plan.iter_mut().find(|shard| shard.name == *name && is_hurt(shard));
        shard
            .ok_or_else(|| {
                refusal(format!("{name:.100} is not a shard without a good copy; leave it out of --empty"))
            })?
            .fate = Fate::Lost;
    }
    plan.iter().try_for_each(|ShardFate { shard, name, fate, .. }| {
        Err(refusal(match fate {
            Fate::Forked => format!(
                "the copies of shard {name} differ; stop the hosts of one side, and name them with --lost"
            ),
            Fate::Lost if *shard == ShardId(0) => {
                "no copy of the registry is left; start a new cluster, and fill it with `z4t restore FROM`"
                    .to_owned()
            }
            Fate::Lost if !empty.contains(name) => {
                format!("no copy of shard {name} is left; to go on without its data, add --empty {name}")
            }
            _ => return Ok(()),
        }))
    })
}
