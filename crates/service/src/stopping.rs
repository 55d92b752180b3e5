//! Permission to stop a host, granted so that two hosts cannot both get it at the cost of a majority.
//!
//! Checking is not enough. If two of three hosts check at the same moment, each sees that the other two are running,
//! and both stop. So a host first *claims* the permit, and only then asks the others about their replicas. A host with
//! a claim reports that its replicas do not count. Of two hosts that do this at once, at least one sees the other's
//! claim and withdraws its own. If both withdraw, they try again after different pauses.
//!
//! A permit lives in the memory of the host that may stop. So it needs no majority, works in every cluster version, and
//! ends with the process. After a restart, the host counts again once it has caught up. An operator's reservation also
//! expires, in case the operator never stops the host.
//!
//! # Invariants
//! - A permit is granted only after a survey that began while the claim was visible.
//! - A host that does not answer counts as stopped.
//! - That survey also announces the claim, so that no leader changes its voters to a set that needs this host.
//! # Not here
//! - Hosts that crash, and hosts that are stopped without asking. A permit protects against neither.
//!
//! Sources: ADR-0090. The protocol is the flag handshake of Dekker's algorithm.

mod impact;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use z4_access::{Resource, Verb};
use z4_host::{Error, HostStatus, ReplicaRole};
use z4_registry::{RegistryRefusal, Replica};
use z4_types::alerts::Condition;
use z4_types::{Failure, HostId, PlantedBug, ShardId};

pub(crate) use self::impact::FAULT_TOLERANT_VOTERS;
use self::impact::{ReplicaSurvey, StopImpact, WorkingReplica};
use crate::rpc::Rpc;
use crate::scaling::check_replacements;
use crate::{BuiltinCaller, CallContext, Service};

/// How long an operator has to stop a host after reserving it. A restart ends the reservation earlier.
pub const STOP_RESERVATION: Duration = Duration::from_secs(60);
/// How long a host puts off a stop that is undesirable, but either survivable or unavoidable. Kubernetes can take 90
/// seconds to tell the other hosts that the cluster is being scaled down.
const RELUCTANCE: Duration = Duration::from_secs(120);
/// The pause between two attempts. Each host adds [`RETRY_STAGGER`] for every member before it.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const RETRY_STAGGER: Duration = Duration::from_millis(40);
/// Waiting for another host's restart takes less than this, and needs no operator.
const WARN_AFTER: Duration = Duration::from_secs(60);
const WARNING_TOPIC: &str = "waiting-to-stop";

/// Makes the other hosts count this one as stopped, until it is dropped.
#[must_use = "the permit ends when this is dropped"]
pub struct StopClaim(Service);

/// What a host is about to do, and which hosts it thinks the cluster should have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HostIntent {
    pub(crate) is_stopping: bool,
    pub(crate) uptime: Duration,
    pub(crate) desired_hosts: Option<BTreeSet<HostId>>,
}

/// The intents of the members that are running, apart from the standby. It is `None` for a host that seems to be
/// running, but has not answered or is too old to know the request.
pub(crate) type HostIntents = BTreeMap<HostId, Option<HostIntent>>;

/// Hosts of 0.2.0 use this RPC too, so they respect the permits of newer hosts.
static WORKING: Rpc<(), Vec<WorkingReplica>> = Rpc::new("upgrades.working", |context, ()| {
    Box::pin(async move {
        // The replicas of an impaired host may be up to date, but no majority can rely on them.
        let handle = context.service.handle();
        if handle.impairment().is_some() {
            return Ok(Vec::new());
        }
        let replicas = handle.unless_driver_hangs(handle.replicas()).await?;
        let is_stopping =
            context.service.handle().stop_permit().is_claimed() && !PlantedBug::StopOnlyChecks.is_on();
        Ok(replicas.into_iter().filter_map(|status| WorkingReplica::of(status, is_stopping)).collect())
    })
});

/// Tells a host that the named one has claimed its permit. Later it hears that with the state of that host's disk.
static CLAIMED: Rpc<HostId, ()> = Rpc::new("stopping.claimed", |context, host| {
    context.service.handle().stop_permit().note_claim(host);
    Box::pin(async { Ok(()) })
});

static INTENT: Rpc<(), HostIntent> = Rpc::new("stopping.intent", |context, ()| {
    Box::pin(async move {
        Ok(HostIntent {
            is_stopping: context.service.handle().stop_permit().is_requested(),
            uptime: context.service.uptime(),
            desired_hosts: context.service.handle().desired_hosts().get(),
        })
    })
});

/// Runs on the host that should stop. Returns the shards that need it; if there are none, it is reserved.
static RESERVE: Rpc<(), Vec<String>> = Rpc::new("stopping.reserve", |context, ()| {
    Box::pin(async move {
        let service = context.service;
        let session = service.session(BuiltinCaller::Host);

        let _claim = StopClaim::new(service);
        let needed_by =
            session.call().survey_after_claim().await.shards_needing(&service.handle().identity().host);
        if needed_by.is_empty() {
            service.handle().stop_permit().reserve(STOP_RESERVATION);
        }
        Ok(needed_by)
    })
});

pub(crate) fn offer(service: &Service) {
    WORKING.offer(service);
    CLAIMED.offer(service);
    INTENT.offer(service);
    RESERVE.offer(service);
}

impl StopClaim {
    fn new(service: &Service) -> Self {
        service.handle().stop_permit().add_claim();
        Self(service.clone())
    }
}

impl Drop for StopClaim {
    fn drop(&mut self) {
        self.0.handle().stop_permit().remove_claim();
    }
}

impl Service {
    /// Tells the other hosts that this one is going to stop, whether or not that is safe. Keep the claim until it has.
    pub fn announce_stop(&self) -> StopClaim {
        self.handle().stop_permit().request();
        StopClaim::new(self)
    }

    /// Waits until this host may stop, and returns its permit. Keep the permit until the host has stopped.
    ///
    /// | situation | the host may stop |
    /// |---|---|
    /// | no other voter of its shards is down | at once |
    /// | every running host has been told to stop | at once |
    /// | another voter is down, but a majority would remain | after two minutes |
    /// | a shard has no majority anyway, or has fewer than three voters | after two minutes |
    /// | a working shard would lose its majority | never |
    /// | it is not on the list of desired hosts | when it has been drained |
    ///
    /// The last row takes precedence. If the drain does not come, that host stops only if no shard needs it.
    ///
    /// It also waits until the other hosts have been running for `dns_cache`. Until then, clients may have their
    /// previous addresses, and trying two dead addresses can use up a call's timeout.
    pub async fn wait_until_safe_to_stop(&self, dns_cache: Duration) -> StopClaim {
        self.handle().stop_permit().request();
        let session = self.session(BuiltinCaller::Host);
        let mut wait = StopWait::new(self, dns_cache);
        loop {
            match wait.try_once(session.call()).await {
                Ok(permit) => {
                    self.handle().set_warning(Condition::HostInMaintenance, WARNING_TOPIC, None);
                    return permit;
                }
                Err(reason) => wait.report(reason),
            }

            let own = &self.handle().identity().host;
            let rank = self.handle().registry().members().take_while(|host| host.id != *own).count();
            sleep(RETRY_PAUSE + RETRY_STAGGER * rank as u32).await;
        }
    }
}

/// The state of [`Service::wait_until_safe_to_stop`] between its attempts.
struct StopWait<'a> {
    service: &'a Service,
    dns_cache: Duration,
    began: Instant,
    /// When this wait began, or last found a listed host that is stopping. Its restart can be what a drain waits for.
    drain_expected_since: Instant,
    own_list: Option<BTreeSet<HostId>>,
    /// The lists of desired hosts that were last heard from hosts that keep running. Kubernetes does not update the
    /// files of a pod that is being deleted, so our own list is not enough.
    others_lists: Vec<BTreeSet<HostId>>,
    /// The impact that the latest survey has found, and since when all surveys have.
    steady_impact: Option<(StopImpact, Instant)>,
    logged_reason: String,
}

impl<'a> StopWait<'a> {
    fn new(service: &'a Service, dns_cache: Duration) -> Self {
        Self {
            service,
            dns_cache,
            began: Instant::now(),
            drain_expected_since: Instant::now(),
            own_list: None,
            others_lists: Vec::new(),
            steady_impact: None,
            logged_reason: String::new(),
        }
    }

    /// Returns the permit, or the reason why the host must keep running.
    async fn try_once(&mut self, call: CallContext<'_>) -> Result<StopClaim, String> {
        let own = self.service.handle().identity().host.clone();
        if !self.service.handle().is_joined() {
            return Ok(StopClaim::new(self.service));
        }

        // The first survey makes no claim, so that a host that has to wait does not obstruct the others.
        let (intents, survey) = tokio::join!(call.host_intents(), call.survey_replicas());
        let (impact, shard) = survey.impact_of_stopping(&own);
        self.note_lists(&intents);

        let is_stopping = |intent: &Option<HostIntent>| intent.as_ref().is_some_and(|it| it.is_stopping);
        if intents.values().all(is_stopping) && self.can_restart_without_surplus(&own) {
            tracing::info!(
                "all running hosts have been told to stop, so this host does not wait for the others"
            );
            return Ok(StopClaim::new(self.service));
        }

        let (concern, reason) = match self.recently_started(&intents) {
            Some(host) if impact == StopImpact::Harmless => {
                (StopImpact::Survivable, format!("clients may not know the new address of host {host} yet"))
            }
            _ => (impact, impact.explain(&shard)),
        };
        let is_reserved =
            self.service.handle().stop_permit().is_reserved() && concern <= StopImpact::Survivable;
        let is_acceptable = self.accepts(concern) || is_reserved;

        // A surplus host may never come back, so it must not take a majority or the only copy of a shard with it.
        if self.is_surplus(&own) {
            if self.is_listed_host_stopping(&intents) {
                self.drain_expected_since = Instant::now();
            }

            let status = self.service.handle().registry().host(&own).map(|host| host.status);
            let is_draining = matches!(status, Some(HostStatus::Draining | HostStatus::Removed));
            if is_draining && call.cluster().drain(own.clone(), false).await == Ok((0, true)) {
                return Ok(StopClaim::new(self.service));
            }
            let expects_drain = self.can_be_drained(&own)
                && (is_draining || self.drain_expected_since.elapsed() < RELUCTANCE);
            if expects_drain || impact > StopImpact::Survivable {
                return Err("it is not one of the desired hosts, and has not been drained yet".into());
            }
        }
        if !is_acceptable {
            return Err(reason);
        }

        let claim = StopClaim::new(self.service);
        let (confirmed, shard) = call.survey_after_claim().await.impact_of_stopping(&own);
        if confirmed <= impact { Ok(claim) } else { Err(confirmed.explain(&shard)) }
    }

    fn note_lists(&mut self, intents: &HostIntents) {
        self.own_list = self.service.handle().desired_hosts().get();
        let staying = Vec::from_iter(intents.values().flatten().filter(|intent| !intent.is_stopping));
        if !staying.is_empty() {
            self.others_lists = staying.iter().filter_map(|intent| intent.desired_hosts.clone()).collect();
        }
    }

    fn lists_without<'l>(&'l self, host: &'l HostId) -> impl Iterator<Item = &'l BTreeSet<HostId>> {
        self.own_list.iter().chain(&self.others_lists).filter(|list| !list.contains(host))
    }

    fn is_surplus(&self, host: &HostId) -> bool {
        !self.service.handle().registry().is_standby(host) && self.lists_without(host).next().is_some()
    }

    /// Leaves out a host that is surplus by its own list, because it may be waiting for this one in the same way.
    fn is_listed_host_stopping(&self, intents: &HostIntents) -> bool {
        let mut answers = intents.iter().filter_map(|(host, intent)| Some((host, intent.as_ref()?)));
        answers.any(|(host, intent)| {
            let lists_itself = intent.desired_hosts.as_ref().is_none_or(|list| list.contains(host));
            intent.is_stopping && lists_itself && !self.is_surplus(host)
        })
    }

    fn can_be_drained(&self, host: &HostId) -> bool {
        let registry = self.service.handle().registry();
        self.lists_without(host).any(|list| check_replacements(&registry, list).is_ok())
    }

    /// Returns whether the shards of `host` would work again if the cluster stopped, and only the listed hosts came
    /// back. A listed `host` is one of those, so its stop makes no difference.
    fn can_restart_without_surplus(&self, host: &HostId) -> bool {
        let has_listed_majority = |voters: Vec<&Replica>| {
            2 * voters.iter().filter(|voter| !self.is_surplus(&voter.host)).count() > voters.len()
        };
        let registry = self.service.handle().registry();
        let mut shards = registry.shards.iter().filter(|shard| shard.on(host).is_some());

        // While replicas move, either the planned or the reported voters can be the real ones.
        !self.is_surplus(host)
            || shards.all(|shard| {
                let reported =
                    shard.replicas.iter().filter(|replica| replica.observed == Some(ReplicaRole::Voter));
                has_listed_majority(shard.voters().collect()) && has_listed_majority(reported.collect())
            })
    }

    /// Returns another host whose previous address may still be in DNS caches.
    fn recently_started<'i>(&self, intents: &'i HostIntents) -> Option<&'i HostId> {
        let own = &self.service.handle().identity().host;
        let is_recent = |intent: &HostIntent| intent.uptime < self.dns_cache;
        let mut others = intents.iter().filter(|(host, _)| *host != own);
        others.find(|(_, intent)| intent.as_ref().is_some_and(is_recent)).map(|(host, _)| host)
    }

    /// An impact must last, because during an election a healthy shard looks like one without a majority.
    fn accepts(&mut self, impact: StopImpact) -> bool {
        let unchanged = self.steady_impact.filter(|(earlier, _)| *earlier == impact);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| since);
        self.steady_impact = Some((impact, since));
        match impact {
            StopImpact::Harmless => true,
            StopImpact::Survivable | StopImpact::Unavoidable => since.elapsed() >= RELUCTANCE,
            StopImpact::Outage => false,
        }
    }

    fn report(&mut self, reason: String) {
        let handle = self.service.handle();
        if self.began.elapsed() >= WARN_AFTER {
            let host = &handle.identity().host;
            let warning = format!("host {host} has been told to stop, but is still running because {reason}");
            handle.set_warning(Condition::HostInMaintenance, WARNING_TOPIC, Some(warning));
        }
        if reason != self.logged_reason {
            tracing::info!(
                "this host keeps running for now, because {reason}; a second signal stops it immediately"
            );
            self.logged_reason = reason;
        }
    }
}

impl CallContext<'_> {
    /// Returns the names of the shards that would have no majority of up-to-date replicas if `host` stopped now. Other
    /// hosts that have permission to stop count as stopped.
    pub async fn shards_needing(self, host: &HostId) -> Result<Vec<String>, Failure> {
        self.authorize(Verb::Monitor, Resource::Cluster)?;
        // The members refuse a removed host, so they would all seem to be down.
        if self.handle().is_removed() {
            return Err(Error::Removed.into());
        }
        self.handle()
            .registry()
            .host(host)
            .ok_or_else(|| Error::from(RegistryRefusal::NotFound(host.clone())))?;
        Ok(self.survey_replicas().await.shards_needing(host))
    }

    /// Like [`CallContext::shards_needing`], but if no shard needs `host`, it gets permission to stop. That lasts until
    /// the host restarts, or for [`STOP_RESERVATION`]. Repeating the call renews it.
    pub async fn reserve_stop(self, host: &HostId) -> Result<Vec<String>, Failure> {
        self.authorize(Verb::Operate, Resource::Cluster)?;

        // A caller that has to wait polls. It must neither obstruct other hosts nor fill the audit trail.
        let needed_by = self.shards_needing(host).await?;
        if !needed_by.is_empty() {
            return Ok(needed_by);
        }

        let reserve = async {
            let reserved = self.on_host(host, ShardId(0), &RESERVE, ()).await;
            reserved.map_err(|mut failure| {
                failure.message = format!(
                    "host {host} has not confirmed the reservation to stop: {}. If it is down or runs z4 0.2.0, \
                     omit --reserve, and stop only one host at a time",
                    failure.message
                );
                failure
            })
        };
        self.audited("host-stop-requested", format!("permission to stop host {host} is requested"), reserve)
            .await
    }

    /// Asks the running hosts for their intents.
    pub(crate) async fn host_intents(self) -> HostIntents {
        let answers = self.recovery().everywhere(&INTENT, ()).await;

        // A missing answer alone does not prove that a host is down: it may only be busy.
        let silent = self.handle().silent_hosts();
        let registry = self.handle().registry();
        answers
            .into_iter()
            .filter(|(host, answer)| !registry.is_standby(host) && (answer.is_ok() || !silent.contains(host)))
            .map(|(host, answer)| (host, answer.ok()))
            .collect()
    }

    async fn survey_after_claim(self) -> ReplicaSurvey {
        // Both at once, so that a frozen host delays us only once. The claim is sent first.
        let announce = self.recovery().everywhere(&CLAIMED, self.handle().identity().host.clone());
        futures_util::future::join(announce, self.survey_replicas()).await.1
    }

    async fn survey_replicas(self) -> ReplicaSurvey {
        let answers = self.recovery().everywhere(&WORKING, ()).await;
        let reports = answers.into_iter().map(|(host, replicas)| (host, replicas.unwrap_or_default()));
        ReplicaSurvey::new(self.handle(), reports)
    }
}
