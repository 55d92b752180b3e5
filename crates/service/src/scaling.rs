//! Shrinks the cluster to its list of desired hosts.
//!
//! Growing needs no help, because new hosts join by themselves. A member that is not on the list is *surplus*. It is
//! drained first, which is reversible and keeps every majority, and then removed.
//!
//! Each host has its own copy of the list, and the copies change at different times. Acting on a stale copy would
//! remove a host that has just joined. So nothing is drained or removed until the hosts agree: see [`check_agreement`].
//!
//! Every desired host runs this job, and all its commands can be repeated. It sends nothing while the members match the
//! list.
//!
//! # Invariants
//! - A host is removed only after the leader of the registry has confirmed that no shard needs it.
//! - The standby is never surplus.
//! # Caveats
//! - Only the memory of the running hosts tells our drains from an operator's. If each of them restarts between a
//!   scale-down and its reversal, the host stays drained, and `status` says so.
//!
//! Sources: ADR-0090.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::{HostRecord, HostStatus, JobSpec, Registry, ReplicaRole};
use z4_registry::RegistryCommand;
use z4_types::alerts::Condition;
use z4_types::{ClusterVersion, Failure, HostId};

use crate::stopping::{FAULT_TOLERANT_VOTERS, HostIntents};
use crate::{BuiltinCaller, CallContext, Service};

const INTERVAL: Duration = Duration::from_secs(1);
/// Kubernetes takes up to 90 seconds to update the lists, and may need as long to start a pod.
const WARN_AFTER: Duration = Duration::from_secs(180);
/// Another host's command to drain can arrive this long after the list has changed back.
const LATE_DRAIN: Duration = Duration::from_secs(30);
/// How long our list may lag behind that of a host that has just joined.
const LIST_DELAY_MAX: Duration = Duration::from_secs(120);

/// Why the members do not match the list yet, and what an operator can do.
type Obstacle = String;

#[derive(Default)]
struct Scaler {
    /// When each member was last seen to be surplus before its drain. If it is drained later, this job has done that,
    /// here or on another host.
    surplus_at: BTreeMap<HostId, Instant>,
    /// The members at the previous step.
    members: BTreeMap<HostId, HostStatus>,
    /// When hosts joined that our list has not had since. Their own lists had them, so ours is probably stale.
    unlisted_newcomers: BTreeMap<HostId, Instant>,
    /// The list of the current scale-down, once another host has had it too.
    confirmed_list: Option<BTreeSet<HostId>>,
}

pub(crate) fn start(service: &Service) {
    service.handle().spawn_job(JobSpec::new("scaling"), service, async |service, _| run(&service).await);
}

async fn run(service: &Service) {
    let handle = service.handle();
    let session = service.session(BuiltinCaller::Host);
    let mut scaler = Scaler::default();
    let mut unobstructed_at = Instant::now();
    loop {
        sleep(INTERVAL).await;

        let own = &handle.identity().host;
        let is_stopping = service.handle().stop_permit().is_requested();
        let takes_part = handle.is_joined() && !is_stopping && !handle.registry().is_standby(own);
        let obstacle = match handle.desired_hosts().get() {
            Some(desired) if takes_part && desired.contains(own) => {
                scaler.step(session.call(), &desired).await.err()
            }
            _ => {
                // Otherwise the next step would take all changes until then for recent ones.
                scaler.members.clear();
                None
            }
        };

        if obstacle.is_none() {
            unobstructed_at = Instant::now();
        }
        let lasting = obstacle.filter(|_| unobstructed_at.elapsed() >= WARN_AFTER);
        let warning =
            lasting.map(|obstacle| format!("the cluster does not have the desired hosts: {obstacle}"));
        handle.set_warning(Condition::HostMisconfigured, "scaling", warning);
    }
}

impl Scaler {
    /// Takes the next step towards the `desired` hosts, if there is one.
    async fn step(&mut self, call: CallContext<'_>, desired: &BTreeSet<HostId>) -> Result<(), Obstacle> {
        let registry = call.handle().registry();
        let surplus = registry.main_hosts().filter(|host| !desired.contains(&host.id));
        let (draining, undrained): (Vec<_>, Vec<_>) =
            surplus.partition(|host| host.status == HostStatus::Draining);
        self.note_changes(&registry, desired);
        self.undrain_returning_hosts(call, &registry, desired).await?;

        if draining.is_empty() && undrained.is_empty() {
            self.confirmed_list = None;
            return check_joined(&registry, desired);
        }
        check_replacements(&registry, desired)?;
        if let Some(newcomer) = self.unlisted_newcomers.keys().next() {
            return Err(format!("host {newcomer} has just joined; add it to the list of desired hosts"));
        }
        // A host that is being removed has no say in the list.
        let mut intents = call.host_intents().await;
        intents.retain(|host, _| registry.host(host).is_some_and(HostRecord::is_member));
        let main_hosts = desired.iter().filter(|host| !registry.is_standby(host)).count();
        let agreeing = check_agreement(&intents, desired, main_hosts)?;

        // One wrong file must not remove the other hosts while they are stopped.
        if agreeing >= 2 {
            self.confirmed_list = Some(desired.clone());
        }
        if self.confirmed_list.as_ref() != Some(desired) {
            return Err(
                "no other host has the same list of desired hosts; check Z4_DESIRED_HOSTS_FILE".into()
            );
        }

        let refusal = match next_drain(&registry, &undrained, &intents) {
            Some(command) => call.cluster().operate(command).await.err(),
            None => None,
        };
        for host in draining {
            remove_if_drained(call, &host.id).await?;
        }
        Err(match refusal {
            Some(failure) => format!("cannot drain the other hosts: {}", failure.message),
            None => "the other hosts are still being drained; see `z4t shard list`".into(),
        })
    }

    fn note_changes(&mut self, registry: &Registry, desired: &BTreeSet<HostId>) {
        let members = BTreeMap::from_iter(registry.main_hosts().map(|host| (host.id.clone(), host.status)));

        // If our list was the last to change, another host can have begun the drain since our previous step.
        let undrained =
            members.iter().chain(&self.members).filter(|(_, status)| **status != HostStatus::Draining);
        let surplus = undrained.map(|(host, _)| host).filter(|host| !desired.contains(host));
        self.surplus_at.extend(surplus.map(|host| (host.clone(), Instant::now())));

        if !self.members.is_empty() {
            let newcomers = members.keys().filter(|host| !self.members.contains_key(host));
            self.unlisted_newcomers.extend(newcomers.map(|host| (host.clone(), Instant::now())));
        }
        self.unlisted_newcomers.retain(|host, at| {
            members.contains_key(host) && !desired.contains(host) && at.elapsed() < LIST_DELAY_MAX
        });
        self.members = members;
    }

    /// Undoes the drain of hosts that are on the list again.
    async fn undrain_returning_hosts(
        &mut self,
        call: CallContext<'_>,
        registry: &Registry,
        desired: &BTreeSet<HostId>,
    ) -> Result<(), Obstacle> {
        let is_draining =
            |host: &HostId| registry.host(host).is_some_and(|it| it.status == HostStatus::Draining);
        self.surplus_at.retain(|host, at| is_draining(host) || at.elapsed() < LATE_DRAIN);

        for host in self.surplus_at.keys().filter(|host| desired.contains(host) && is_draining(host)) {
            let undrained = call.cluster().change(|handle| handle.undrain(host)).await;
            undrained.map_err(|failure| format!("cannot undrain host {host}: {}", failure.message))?;
        }
        Ok(())
    }
}

fn check_joined(registry: &Registry, desired: &BTreeSet<HostId>) -> Result<(), Obstacle> {
    match desired.iter().find(|host| !registry.host(host).is_some_and(HostRecord::is_member)) {
        Some(absent) => Err(format!("host {absent} has not joined; start it, or remove it from the list")),
        None => Ok(()),
    }
}

/// Checks that all `desired` hosts can take over replicas. Otherwise a misspelt name or a drained host would leave the
/// cluster smaller than its list.
pub(crate) fn check_replacements(registry: &Registry, desired: &BTreeSet<HostId>) -> Result<(), Obstacle> {
    check_joined(registry, desired)?;

    // A standby has no vote until it is promoted.
    let (standbys, voting): (Vec<_>, Vec<_>) = desired.iter().partition(|host| registry.is_standby(host));
    if let Some(standby) = standbys.first().filter(|_| voting.len() < FAULT_TOLERANT_VOTERS) {
        return Err(format!("host {standby} is a standby; promote it, or remove it from the list"));
    }

    match registry.main_hosts().find(|host| desired.contains(&host.id) && !host.is_active()) {
        Some(host) => Err(format!("host {0} is drained or a learner; run `z4t host undrain {0}`", host.id)),
        None => Ok(()),
    }
}

/// Checks that every running host has the list `desired`, and that most of its `main_hosts` are among them. Returns how
/// many hosts have that list.
///
/// Hosts that have been told to stop may disagree, because their lists are no longer updated.
fn check_agreement(
    intents: &HostIntents,
    desired: &BTreeSet<HostId>,
    main_hosts: usize,
) -> Result<usize, Obstacle> {
    let mut agreeing = 0;
    let mut staying = 0;
    for (host, intent) in intents {
        let Some(intent) = intent else {
            return Err(format!(
                "host {host} does not report its list of desired hosts; check that it runs the same z4 release"
            ));
        };
        let agrees = intent.desired_hosts.as_ref() == Some(desired);
        if !agrees && !intent.is_stopping {
            return Err(format!(
                "host {host} has a different list of desired hosts; check its Z4_DESIRED_HOSTS_FILE"
            ));
        }
        agreeing += usize::from(agrees);
        staying += usize::from(!intent.is_stopping && desired.contains(host));
    }

    if 2 * staying <= main_hosts {
        return Err(format!(
            "only {staying} of the {main_hosts} desired hosts are running and not waiting to stop; start the others, \
             or use `z4t host remove` for surplus hosts that are down"
        ));
    }
    Ok(agreeing)
}

/// Returns the command that begins to drain `surplus` hosts, unless they have to wait.
fn next_drain(
    registry: &Registry,
    surplus: &[&HostRecord],
    running: &HostIntents,
) -> Option<RegistryCommand> {
    let hosts = Vec::from_iter(surplus.iter().map(|host| host.id.clone()));
    if registry.has_version(ClusterVersion::THIRD) {
        return (!hosts.is_empty()).then_some(RegistryCommand::DrainHosts { hosts });
    }

    // Version 2 drains one host at a time. A host that is down cannot wait, because a replica may be moving to it.
    if let Some(down) = hosts.iter().find(|host| !running.contains_key(host)) {
        return Some(RegistryCommand::DrainHost { host: down.clone() });
    }

    // A host cannot get a replica of a shard while its previous one is leaving, so overlapping drains could leave the
    // shard with too few voters.
    let mut leaving = registry.shards.iter().flat_map(|shard| shard.with_role(ReplicaRole::Leaving));
    let is_moving = leaving.any(|replica| registry.host(&replica.host).is_some_and(HostRecord::is_member));
    hosts.last().filter(|_| !is_moving).map(|host| RegistryCommand::DrainHost { host: host.clone() })
}

async fn remove_if_drained(call: CallContext<'_>, host: &HostId) -> Result<(), Obstacle> {
    let remove = async {
        if call.cluster().drain(host.clone(), false).await? == (0, true) {
            call.cluster().change(|handle| handle.remove_peer(host)).await?;
        }
        Ok(())
    };
    remove.await.map_err(|failure: Failure| format!("cannot remove host {host}: {}", failure.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stopping::HostIntent;

    fn hosts(names: &str) -> BTreeSet<HostId> {
        names.chars().map(|name| HostId(name.into())).collect()
    }

    #[test]
    fn a_newcomer_that_has_been_removed_no_longer_delays_a_scale_down() {
        let registry = |names| {
            let peers = hosts(names).into_iter().map(|host| (host.clone(), format!("{host}:1"))).collect();
            Registry::form_many("z4", peers, &z4_registry::InitialLayout::of_tasks(1)).expect("forms")
        };
        let mut scaler = Scaler::default();
        let newcomers = ["abc", "abcd", "abc"].map(|members| {
            scaler.note_changes(&registry(members), &hosts("abc"));
            scaler.unlisted_newcomers.len()
        });
        assert_eq!(newcomers, [0, 1, 0]);
    }

    #[test]
    fn nothing_is_drained_until_the_running_hosts_agree() {
        let intent = |is_stopping, desired_hosts| {
            Some(HostIntent { is_stopping, uptime: Duration::ZERO, desired_hosts })
        };
        let running = |list| intent(false, Some(hosts(list)));
        let stopping = intent(true, Some(hosts("abcd")));
        let without_list = intent(false, None);

        for (what, others, expected) in [
            ("all agree", vec![("b", running("abc")), ("d", running("abc"))], true),
            ("the surplus host is down", vec![("b", running("abc"))], true),
            ("its list is frozen", vec![("b", running("abc")), ("d", stopping.clone())], true),
            ("it has just joined", vec![("b", running("abc")), ("d", running("abcd"))], false),
            ("a list is stale", vec![("b", running("abc")), ("c", running("abcd"))], false),
            ("a host has no list", vec![("b", running("abc")), ("d", without_list)], false),
            ("a host is too old", vec![("b", running("abc")), ("c", None)], false),
            ("most desired hosts are gone", vec![("b", stopping), ("d", running("abc"))], false),
        ] {
            let all = [("a", running("abc"))].into_iter().chain(others);
            let intents = all.map(|(host, intent)| (HostId(host.into()), intent)).collect();
            assert_eq!(check_agreement(&intents, &hosts("abc"), 3).is_ok(), expected, "{what}");
        }

        let one_wrong_file = [("a", running("a")), ("b", intent(true, Some(hosts("abc"))))];
        let intents = one_wrong_file.map(|(host, intent)| (HostId(host.into()), intent)).into();
        assert_eq!(check_agreement(&intents, &hosts("a"), 1), Ok(1));
    }
}
