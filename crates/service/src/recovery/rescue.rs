//! Goes on without hosts that are lost for good. [`RescueAction`] chooses the copies.
//!
//! The order makes it safe to stop anywhere. First all survivors refuse the lost hosts, so that these can never make a
//! majority again. Then the registry gets a leader, and records the plan. Only then do the other shards change.
//!
//! The takeover by a standby is a rescue in which all other hosts are lost (ADR-0044).

use std::collections::BTreeMap;

use futures_util::future::{join_all, try_join_all};
use z4_host::{FencedHosts, ForcedMembership, Reachability, RescueAction, RetryBackoff, SurvivingReplica};
use z4_registry::{RecoveryCommand, RegistryCommand, RegistryRefusal};
use z4_types::{CounterFloor, Failure, HostId, Index, Millis, ShardId, Term, reason};

use super::{LONG_POLL_TIMEOUT, RecoveryApi, refusal, too_slow};
use crate::Service;
use crate::rpc::Rpc;

/// What a rescue does with one shard.
#[derive(Debug, Clone)]
pub struct ShardRescuePlan {
    /// The shard.
    pub shard: ShardId,
    /// Its name.
    pub name: String,
    /// What becomes of it.
    pub fate: RescueAction,
    /// All its replicas on the surviving hosts.
    pub copies: Vec<SurvivingReplica>,
}

/// What an operator allows a rescue to do.
#[derive(Debug, Clone, Default)]
pub struct RescueOptions {
    /// The hosts to give up.
    pub lost: Vec<HostId>,
    /// The shards that may begin again if they have no good copy.
    pub empty: Vec<String>,
    /// Whether to go on without proof that the lost hosts have stopped.
    pub assume_stopped: bool,
    /// What the preview has shown for each shard. Empty if there was none.
    pub previewed: BTreeMap<String, RescuePreview>,
}

/// How much of a shard is kept according to a preview. More is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RescuePreview {
    /// It begins again.
    Nothing,
    /// It continues from a copy that ends with this entry.
    UpTo(Index),
    /// It has its majority.
    Everything,
}

/// A rescue that has passed its checks.
#[derive(Debug, Clone)]
pub struct RescuePlan {
    /// All shards. The first one is the registry.
    pub shards: Vec<ShardRescuePlan>,
    /// The hosts that are given up, and what the survivors see of them.
    pub lost: BTreeMap<HostId, Reachability>,
    /// If a standby takes over: the shards that are not lost have all that was confirmed before this wall time.
    pub complete_until: Option<Millis>,
    /// Whether it changes anything.
    is_needed: bool,
    /// Whether only the standby is left.
    is_takeover: bool,
}

/// Refuses the given hosts for good, and describes the replicas of this one.
pub(super) static CENSUS: Rpc<FencedHosts, Vec<SurvivingReplica>> =
    Rpc::new("recovery.census", |context, lost| {
        Box::pin(async move {
            let host = context.service.handle().identity().host.clone();
            context.service.handle().fence(lost).await?;
            context.local().look(move |driver| SurvivingReplica::all(&host, driver)).await
        })
    });

/// The arguments are the voter, the learners and the floor. The answer is the new term.
static TAKE_OVER: Rpc<(u64, Vec<u64>, u64), Option<u64>> =
    Rpc::new("recovery.take-over", |context, (voter, learners, floor)| {
        let (shard, takeover) = (
            context.shard,
            ForcedMembership { voter, learners, renewal: CounterFloor { floor, is_restore: false } },
        );
        Box::pin(context.local().look(move |driver| driver.take_over(shard, &takeover).map(|term| term.0)))
    });

static FOLLOW: Rpc<u64, ()> = Rpc::new("recovery.follow", |context, term| {
    let shard = context.shard;
    Box::pin(context.local().look(move |driver| driver.follow_takeover(shard, Term(term))))
});

pub(super) fn offer(service: &Service) {
    CENSUS.offer(service);
    TAKE_OVER.offer(service);
    FOLLOW.offer(service);
}

impl RecoveryApi<'_> {
    /// Says what a rescue without the `lost` hosts would do. Changes nothing, and needs no majority.
    pub async fn plan_rescue(self, lost: &[HostId]) -> Result<Vec<ShardRescuePlan>, Failure> {
        self.require_admin()?;
        // A lost host may be back with an empty disk. With this error, the client goes on to the next address.
        if !self.0.handle().registry().is_known() {
            return Err(z4_host::Error::NotJoined.into());
        }
        self.require_not_removed()?;
        if let Some(host) = lost.iter().find(|host| self.0.handle().registry().host(host).is_none()) {
            return Err(refusal(format!("there is no host {host}; `z4t host list` shows the hosts")));
        }
        if let Some(host) = lost.iter().find(|host| **host == self.0.handle().identity().host) {
            return Err(refusal(format!(
                "you are connected to host {host}; use -t to choose a surviving host"
            )));
        }
        self.require_current_registry(lost).await?;
        self.census(lost, &FencedHosts::new()).await
    }

    fn require_not_removed(self) -> Result<(), Failure> {
        let handle = self.0.handle();
        if handle.is_removed() {
            return Err(refusal(format!(
                "host {} was removed from the cluster, so a rescue here would create a second cluster with old data. \
                 Use -t to choose a member. If all members are permanently lost, restart this host first",
                handle.identity().host
            )));
        }
        Ok(())
    }

    /// Refuses if the registry would continue from a replica that may list other hosts than ours does. A census would
    /// then overlook a survivor and give up its data, or the rescue would go on without this host.
    async fn require_current_registry(self, lost: &[HostId]) -> Result<(), Failure> {
        let handle = self.0.handle();
        let newer = handle.newer_members();
        let hosts = [&self.survivors(lost), &newer[..]].concat();
        let mut all = self.collect_copies(hosts, &FencedHosts::new()).await?;
        all.values_mut().for_each(|copies| copies.retain(SurvivingReplica::is_usable));
        let overlooks_data = all.values().flatten().any(|copy| newer.contains(&copy.host));
        let copies = all.remove(&ShardId(0)).unwrap_or_default();

        let (own, next_replica) = (&handle.identity().host, handle.registry().next_replica);
        let is_unknown = |copy: &SurvivingReplica| copy.replica >= next_replica && copy.host != *own;
        // Break ties in favor of known replicas, and then our own, so that two hosts never refer to each other.
        let Some(best) = copies.iter().max_by_key(|copy| (copy.end, !is_unknown(copy), copy.host == *own))
        else {
            return Ok(());
        };

        // A fork has chosen its copies already, and has no operator who could go to another host.
        let (host, may_refer) = (&best.host, best.host != *own && !handle.is_forking());
        if is_unknown(best) || overlooks_data && may_refer {
            return Err(refusal(format!(
                "host {host} has newer data than this host knows of, because this host was away or runs from an old \
                 copy of its files. Use -t to run the rescue on {host}. If that is a standby, stop this host and run \
                 `z4t rescue takeover` there"
            )));
        }

        if copies.iter().all(|copy| copy.host != *own) && may_refer {
            return Err(refusal(format!(
                "host {own} has no usable replica of the registry, for example because it has only just joined; use \
                 -t to run this command on {host}"
            )));
        }
        Ok(())
    }

    /// Returns the hosts that should still have their replicas. Those that are being removed count too.
    pub(super) fn survivors(self, lost: &[HostId]) -> Vec<HostId> {
        let registry = self.0.handle().registry();
        registry.hosts_with_data().map(|host| &host.id).filter(|host| !lost.contains(host)).cloned().collect()
    }

    /// Returns the hosts that are lost if the standby takes over.
    ///
    /// # Errors
    /// `Conflict` unless this host belongs to the standby, or did until a takeover that was interrupted.
    pub fn main_region(self) -> Result<Vec<HostId>, Failure> {
        self.require_admin()?;
        let registry = self.0.handle().registry();
        let own = &self.0.handle().identity().host;

        if registry.is_standby(own) {
            let main =
                registry.hosts.iter().filter(|host| !host.is_standby() && registry.holds_replicas(&host.id));
            return Ok(main.map(|host| host.id.clone()).collect());
        }
        if registry.standby_hosts().next().is_some() {
            return Err(refusal(format!(
                "host {own} of the main region is running; stop all hosts there, or change regions without any loss \
                 with `z4t host promote`"
            )));
        }
        if self.is_taking_over() {
            return Ok(Vec::new());
        }
        Err(refusal(
            "this cluster has no standby, or the standby has already taken over; see `z4t host list`",
        ))
    }

    /// Makes all checks of [`RecoveryApi::rescue`], and returns what it would do. Changes nothing.
    ///
    /// # Errors
    /// As that call. Also `Conflict` if it would do nothing.
    pub async fn preview_rescue(self, options: &RescueOptions) -> Result<RescuePlan, Failure> {
        let rescue = self.checked_rescue(options).await?;
        if !rescue.is_needed {
            return Err(refusal(
                "there is nothing to rescue: every shard has its majority, and --lost names no member",
            ));
        }
        Ok(rescue)
    }

    /// Carries out a rescue, and returns what it has done. It can be repeated.
    ///
    /// # Errors
    /// `Conflict` if a lost host may be running, if another one does not answer, if more would be lost than `options`
    /// allow, or if this host leaves the cluster meanwhile.
    pub async fn rescue(self, options: &RescueOptions) -> Result<RescuePlan, Failure> {
        let fenced = self.directories(&options.lost);
        let rescue = self.checked_rescue(options).await?;
        if !rescue.is_needed {
            return Ok(rescue);
        }

        // Once the registry works again, it finishes any removal that was under way, including that of this host.
        let rescued = self.rescue_shards(rescue, options, &fenced).await;
        rescued.or_else(|failure| self.require_not_cut_off().and(Err(failure)))
    }

    fn require_not_cut_off(self) -> Result<(), Failure> {
        let handle = self.0.handle();
        if handle.is_removed() {
            return Err(refusal(format!(
                "the rescue is unfinished, because host {} was being removed and has now left the cluster; use -t to \
                 repeat the command on another surviving host",
                handle.identity().host
            )));
        }
        Ok(())
    }

    async fn rescue_shards(
        self,
        mut rescue: RescuePlan,
        options: &RescueOptions,
        fenced: &FencedHosts,
    ) -> Result<RescuePlan, Failure> {
        let lost = &options.lost;
        let of_registry = self.census(lost, fenced).await?.remove(0);
        require_previewed(&of_registry, options)?;
        self.carry_out(&of_registry, self.next_floor()).await?;
        let mut pauses = RetryBackoff::default();
        while !self.has_registry_leader().await {
            self.require_not_cut_off()?;
            self.0.pause(&mut pauses, too_slow("the registry has no leader yet")).await?;
        }

        // This host may not have known all hosts, directories and shards until now. Instance 0 means unknown.
        let directories = self.directories(lost);
        let is_renewed =
            |host, instance| fenced.get(host).is_none_or(|before| ![0, instance].contains(before));
        if let Some((host, _)) = directories.iter().find(|(host, instance)| is_renewed(*host, **instance)) {
            return Err(refusal(format!(
                "host {host} has rejoined with a new disk; remove it from --lost, and repeat the command"
            )));
        }
        rescue.shards = self.census(lost, &directories).await?;
        rescue.shards[0] = of_registry;
        check(&mut rescue.shards, &options.empty)?;
        rescue.shards.iter().try_for_each(|shard| require_previewed(shard, options))?;

        let floor = self.next_floor();
        self.record(rescue_command(floor, lost, &rescue.shards)).await?;
        for some in rescue.shards[1..].chunks(64) {
            try_join_all(Vec::from_iter(some.iter().map(|shard| self.carry_out(shard, floor)))).await?;
        }

        // After a takeover, empty hosts are in the other region, and must not get votes.
        if rescue.is_takeover {
            self.note_takeover(&rescue).await?;
        } else {
            self.invite_emptied(lost).await?;
        }
        self.settle(floor).await.map(|()| rescue)
    }

    async fn checked_rescue(self, options: &RescueOptions) -> Result<RescuePlan, Failure> {
        let mut shards = self.plan_rescue(&options.lost).await?;
        let testimony = self.hear_witnesses(self.directories(&options.lost).into_keys().collect()).await?;
        testimony.require_stopped(options.assume_stopped)?;

        // If the survivors alone are no majority and a read is confirmed, then a lost host has confirmed it.
        let is_intact = |shard: &ShardRescuePlan| matches!(shard.fate, RescueAction::Intact);
        let is_assumed =
            testimony.sightings.values().any(|sighting| matches!(sighting, Reachability::Unknown(_)));
        if is_assumed && !is_intact(&shards[0]) && self.has_registry_leader().await {
            return Err(refusal(
                "the cluster still has a majority, so a host that you listed as lost is still running; stop it first",
            ));
        }

        check(&mut shards, &options.empty)?;
        shards.iter().try_for_each(|shard| require_previewed(shard, options))?;
        self.rehearse(&options.lost, &shards)?;

        let registry = self.0.handle().registry();
        let is_takeover = registry.is_takeover(&options.lost) || self.is_taking_over();
        let is_done = shards.iter().all(is_intact) && !registry.recovery.is_settling;
        Ok(RescuePlan {
            is_needed: !is_done || !testimony.sightings.is_empty(),
            complete_until: complete_until(&shards, &testimony.watermarks).filter(|_| is_takeover),
            is_takeover,
            lost: testimony.sightings,
            shards,
        })
    }

    /// Tries the rescue on a copy of the registry, because a refusal would otherwise come after hosts were fenced.
    fn rehearse(self, lost: &[HostId], shards: &[ShardRescuePlan]) -> Result<(), Failure> {
        let mut registry = (*self.0.handle().registry()).clone();
        match registry.apply(&RegistryCommand::Recovery(rescue_command(self.next_floor(), lost, shards))) {
            Err(RegistryRefusal::Invalid(why)) => Err(refusal(why)),
            // Other refusals depend on which hosts are up, and our registry can be wrong about that.
            _ => Ok(()),
        }
    }

    /// Returns whether this host has belonged to the standby, and a rescue is unfinished.
    fn is_taking_over(self) -> bool {
        let handle = self.0.handle();
        handle.registry().recovery.is_settling && handle.watermark(&handle.identity().host).is_some()
    }

    /// Returns the data directories of the `lost` hosts. One that is being removed counts too, since it may still vote.
    fn directories(self, lost: &[HostId]) -> FencedHosts {
        let registry = self.0.handle().registry();
        let hosts =
            registry.hosts.iter().filter(|host| lost.contains(&host.id) && registry.holds_replicas(&host.id));
        hosts.map(|host| (host.id.clone(), host.instance)).collect()
    }

    pub(super) async fn has_registry_leader(self) -> bool {
        self.0.until(self.0.deadline.sooner(LONG_POLL_TIMEOUT)).cluster().catch_up().await.is_ok()
    }

    /// Writes the time of a takeover to the audit trail, since the operator will need it long afterwards.
    async fn note_takeover(self, rescue: &RescuePlan) -> Result<(), Failure> {
        let Some(until) = rescue.complete_until else { return Ok(()) };
        let text = format!("the standby takes over with what was confirmed before {}", until.rfc3339());
        let note = RegistryCommand::Note { kind: "standby-takeover".into(), text };
        self.0.write(self.0.session.signed_handle().operate(note)).await
    }

    /// Invites the lost hosts that already run with empty directories. They may not know whom to ask.
    async fn invite_emptied(self, lost: &[HostId]) -> Result<(), Failure> {
        let handle = self.0.session.signed_handle();
        let registry = handle.registry();
        let hosts = Vec::from_iter(registry.hosts.iter().filter(|host| lost.contains(&host.id)));
        let sightings =
            try_join_all(Vec::from_iter(hosts.iter().map(|host| handle.look_for(&host.id)))).await?;

        for (host, sighting) in hosts.into_iter().zip(sightings) {
            if sighting == Reachability::Empty {
                self.0.write(handle.invite(&host.address, false)).await?;
            }
        }
        Ok(())
    }

    /// Returns the fates of all shards. The first one is the registry's.
    pub(super) async fn census(
        self,
        lost: &[HostId],
        fenced: &FencedHosts,
    ) -> Result<Vec<ShardRescuePlan>, Failure> {
        let registry = self.0.handle().registry();
        registry.shard(ShardId(0)).ok_or(z4_host::Error::NotJoined)?;
        let mut copies = self.collect_copies(self.survivors(lost), fenced).await?;
        Ok(Vec::from_iter(registry.shards.iter().map(|shard| {
            let mut copies = copies.remove(&shard.id).unwrap_or_default();
            copies.retain(|copy| shard.replicas.iter().any(|replica| replica.id == copy.replica));
            // Of equal copies the last one is chosen, and that should not be on the standby.
            copies.sort_by_key(|copy| !registry.is_standby(&copy.host));
            ShardRescuePlan {
                shard: shard.id,
                name: shard.name.clone(),
                fate: RescueAction::of(&copies),
                copies,
            }
        })))
    }

    /// Asks hosts for their replicas, whether or not our registry lists them.
    pub(super) async fn collect_copies(
        self,
        hosts: Vec<HostId>,
        fenced: &FencedHosts,
    ) -> Result<BTreeMap<ShardId, Vec<SurvivingReplica>>, Failure> {
        let call = self.0.until(self.0.deadline.sooner(2 * LONG_POLL_TIMEOUT));
        let answers = join_all(Vec::from_iter(
            hosts.iter().map(|host| call.on_host(host, ShardId(0), &CENSUS, fenced.clone())),
        ))
        .await;
        let mut copies = BTreeMap::<_, Vec<_>>::new();
        for (host, answer) in hosts.into_iter().zip(answers) {
            let silent = |failure: Failure| {
                refusal(if failure.reason == reason::NOT_JOINED {
                    format!(
                        "host {host} no longer belongs to the cluster, but it may have the newest data; restart it and \
                         repeat this command, or give up its data: stop it, and add it to --lost"
                    )
                } else {
                    format!(
                        "host {host} is not responding; start it, or add it to --lost if its data is permanently lost"
                    )
                })
            };
            for copy in answer.map_err(silent)? {
                copies.entry(copy.shard).or_default().push(copy);
            }
        }
        Ok(copies)
    }

    pub(super) async fn carry_out(
        self,
        ShardRescuePlan { shard, name, fate, copies }: &ShardRescuePlan,
        floor: u64,
    ) -> Result<(), Failure> {
        let (followers, term) = match fate {
            RescueAction::Intact => (&copies[..], 0),
            RescueAction::Continues(copies) => {
                let learners = copies[1..].iter().map(|copy| copy.replica).collect();
                let term = self
                    .0
                    .on_host(&copies[0].host, *shard, &TAKE_OVER, (copies[0].replica, learners, floor))
                    .await?;
                (&copies[1..], term.ok_or_else(|| too_slow(&format!("the replica of shard {name} is busy")))?)
            }
            RescueAction::Lost if *shard != ShardId(0) => {
                self.write_restore(floor, name, 0, None).await?;
                return self.start_loaded(std::slice::from_ref(name), floor, false).await;
            }
            RescueAction::Lost | RescueAction::Forked => {
                return Err(too_slow("the replicas have changed in the meantime"));
            }
        };
        for copy in followers {
            self.0.on_host(&copy.host, *shard, &FOLLOW, term).await?;
        }
        Ok(())
    }
}

fn rescue_command(floor: u64, lost: &[HostId], shards: &[ShardRescuePlan]) -> RecoveryCommand {
    let shards = shards.iter().filter_map(|shard| shard.fate.survivors(shard.shard)).collect();
    RecoveryCommand::Rescue { floor, lost: lost.to_vec(), shards }
}

/// Returns the time up to which all shards that go on are complete. Each continues from its longest log, so the best
/// watermark among its sound copies counts.
fn complete_until(shards: &[ShardRescuePlan], watermarks: &BTreeMap<HostId, Millis>) -> Option<Millis> {
    let of_shard = |shard: &ShardRescuePlan| {
        let sound = shard.copies.iter().filter(|copy| copy.is_sound());
        sound.filter_map(|copy| watermarks.get(&copy.host).copied()).max()
    };
    shards.iter().filter(|shard| !matches!(shard.fate, RescueAction::Lost)).map(of_shard).min()?
}

/// Refuses if `shard` would keep less than the preview has shown.
fn require_previewed(shard: &ShardRescuePlan, options: &RescueOptions) -> Result<(), Failure> {
    let kept = match &shard.fate {
        RescueAction::Intact => RescuePreview::Everything,
        RescueAction::Continues(copies) => RescuePreview::UpTo(copies[0].end.1),
        RescueAction::Forked | RescueAction::Lost => RescuePreview::Nothing,
    };
    let promised = options.previewed.get(&shard.name).unwrap_or(&RescuePreview::Everything);
    if options.previewed.is_empty() || kept >= *promised {
        return Ok(());
    }
    Err(refusal(format!(
        "shard {} would lose more than the preview showed; repeat the command to see a new preview",
        shard.name
    )))
}

/// Gives up the shards in `empty`, and checks that all others can go on.
fn check(plan: &mut [ShardRescuePlan], empty: &[String]) -> Result<(), Failure> {
    for name in empty {
        let is_hurt = |shard: &ShardRescuePlan| {
            matches!(shard.fate, RescueAction::Lost) || shard.copies.iter().all(|copy| copy.trouble.is_some())
        };
        let shard = plan.iter_mut().find(|shard| shard.name == *name && is_hurt(shard));
        shard
            .ok_or_else(|| {
                refusal(format!(
                    "{name:.100} has a usable replica, or is not a shard; remove it from --empty"
                ))
            })?
            .fate = RescueAction::Lost;
    }
    plan.iter().try_for_each(|ShardRescuePlan { shard, name, fate, .. }| {
        Err(refusal(match fate {
            RescueAction::Forked => format!(
                "the replicas of shard {name} have diverged; stop the hosts whose data you want to discard, and list them in --lost"
            ),
            RescueAction::Lost if *shard == ShardId(0) => {
                "no replica of the registry is left; start a new cluster, and fill it with `z4t restore FROM`"
                    .to_owned()
            }
            RescueAction::Lost if !empty.contains(name) => {
                format!("no replica of shard {name} is left; to continue without its data, add --empty {name}")
            }
            _ => return Ok(()),
        }))
    })
}
