//! Decides, before a host starts, whether its directories are a copy of another host's.
//!
//! A copy has the original's name, instance id and replica ids. If both ran, they would vote and confirm entries as one
//! replica, and would share backups, the outbox and webhooks. But a host that has moved looks much the same, and must
//! start. So each start records its address and the origin of its files, and the next start compares them:
//!
//! ```text
//! provably the same files ──────────────────────────────────────────────────────────> start
//! otherwise, ask the previous address and the members ──> the original is running ──> refuse, also in future
//!                                                     ├─> it has stopped ───────────> start
//!                                                     └─> unclear ──────────────────> refuse, or start on hold
//! ```
//! # Not here
//! - The members' side: `cluster/duplicates.rs`. Turning a copy into a cluster: `copies/fork.rs`.
//! - Ending a hold: `cluster/copy_hold.rs`.
//! # Caveats
//! - A block-level snapshot with the original's addresses, in a network of its own, looks like a reboot.
//!
//! Sources: ADR-0076.

pub(crate) mod fork;
mod start_record;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, timeout};
use z4_net::Listener;
use z4_registry::{HostRecord, Registry};
use z4_transport::{RefusalReason, expected_by, turn_callers_away};
use z4_types::{ErrorKind, HostId, ReplicaFault};
use z4_wal::Wal;

use crate::bootstrap::redial_wait;
use crate::error::{COPY_ADVICE, START_EMPTY};
use crate::identity::{self, HostIdentity};
use crate::peer_requests::{IdentityReport, PeerRequest, PeerResponse};
use crate::{BootError, Config, Reachability, records, run_blocking};
use start_record::{FileHistory, StartRecord};
pub(crate) use start_record::{record_copy, record_original, record_start};
use verdict::{Evidence, Verdict};

/// How long another host has to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Members notice a dead connection after five seconds. One that lasts this long belongs to a running process.
const DISCONNECT_WAIT: Duration = Duration::from_secs(8);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What the directories say about a host that needs a closer look.
struct Candidate {
    identity: HostIdentity,
    previous: StartRecord,
    files: FileHistory,
    /// Whether this is the first start since the files, or just the log, were copied.
    is_new_copy: bool,
    /// The other members. Empty if nothing has changed that they would have to confirm.
    members: Vec<HostRecord>,
    /// The hosts that were removed. They may still be running.
    removed: Vec<HostRecord>,
    /// The last log index of each shard.
    log_ends: BTreeMap<u32, u64>,
}

impl Config {
    /// Checks that the directories are not a copy of another host's, or carries out [`Config::fork`]. May set
    /// [`Config::copy_suspicion`] and [`Config::has_copied_log`]. Takes up to ten seconds. [`crate::Host::start`] calls
    /// it for you.
    ///
    /// # Errors
    /// `Copy` if starting could harm the original. Otherwise as [`crate::boot`].
    pub fn check_copy<'a>(&'a mut self, listener: &'a Listener) -> BoxFuture<'a, Result<(), BootError>> {
        Box::pin(async move {
            if let Some(candidate) = on_disk(self, Candidate::read_before_fork).await?
                && let Some(why) = candidate.objection_to_fork(self, listener).await
            {
                let host = &self.host;
                return Err(BootError::Fork(format!(
                    "this may be the original host {host} and not a copy: {why}"
                )));
            }
            *self = on_disk(self, fork::prepare).await?;
            on_disk(self, forget_copied_newcomer).await?;

            self.has_copied_log = on_disk(self, is_recovering_copy).await?;
            let Some(candidate) = on_disk(self, Candidate::read).await? else { return Ok(()) };
            let evidence = candidate.investigate(self, listener).await;
            self.has_copied_files = candidate.files == FileHistory::Copied || candidate.is_new_copy;
            self.has_copied_log |= candidate.is_new_copy && evidence.has_peers;
            let verdict = evidence.verdict(&candidate.previous.address, self.assume_moved);

            // A copy without peers elects itself at once, and no log recovery would stop it.
            let starts_alone = !evidence.has_peers && matches!(verdict, Verdict::Start | Verdict::Hold(_));
            if starts_alone && let Some(member) = candidate.later_member(self, listener).await {
                let refused = StartRecord { is_copy: true, ..candidate.previous };
                on_disk(self, move |config| refused.write(config)).await?;
                return Err(BootError::Corrupt(format!(
                    "these directories are an old copy of host {}, from before host {member} joined the cluster. \
                     Put the current directories back, or {START_EMPTY}",
                    self.host
                )));
            }

            let mut previous = candidate.previous;
            let refusal = |why| BootError::Copy { host: candidate.identity.host, why };
            match verdict {
                Verdict::Start => Ok(()),
                Verdict::Refuse(why) => Err(refusal(why)),
                Verdict::Copy(why) => {
                    // Otherwise a supervisor would restart the copy until the original happens to be down.
                    previous.is_copy = true;
                    on_disk(self, move |config| previous.write(config)).await?;
                    Err(refusal(why))
                }
                Verdict::Hold(why) => {
                    tracing::warn!("this host may be a copy: {why}. {COPY_ADVICE}");
                    self.copy_suspicion = Some(why);
                    // The registry is about to learn the new address, so only the record can keep the old one.
                    on_disk(self, move |config| match StartRecord::read(config)? {
                        Some(_) => Ok(()),
                        None => previous.write(config),
                    })
                    .await
                }
            }
        })
    }
}

impl Candidate {
    /// Returns None if the directories cannot be a copy.
    fn read(config: &Config) -> Result<Option<Self>, BootError> {
        let Some(identity) = member_identity(config) else { return Ok(None) };
        let record = StartRecord::read(config)?;
        let files = record.as_ref().map_or(FileHistory::Unknown, |record| record.file_history(config));
        // A restore can replace the log and leave `STARTED` alone.
        let has_other_log = record.as_ref().is_some_and(|record| record.has_other_log(config));
        if files == FileHistory::Same && !has_other_log {
            return Ok(None);
        }

        let has_run_on_hold = record.as_ref().is_some_and(|record| record.has_run_on_hold(config));
        let is_new_copy = has_other_log || files == FileHistory::Copied && !has_run_on_hold;

        // This is the usual case after a reboot, so it does not open the data.
        let is_unchanged = |record: &StartRecord| {
            record.address == config.advertise && files != FileHistory::Copied && !has_other_log
        };
        if let Some(previous) = record.clone().filter(is_unchanged) {
            return Ok(Some(Self {
                identity,
                previous,
                files,
                is_new_copy,
                members: Vec::new(),
                removed: Vec::new(),
                log_ends: BTreeMap::new(),
            }));
        }

        // Release 0.2.0 has left no record, but its registry knows the address.
        let (registry, log_ends) = read_data(config)?;
        let registered = registry.host(&config.host).map_or(&config.advertise, |host| &host.address);
        let mut previous =
            record.unwrap_or_else(|| StartRecord { address: registered.clone(), ..Default::default() });

        // After a rollback, 0.2.0 moves a host without updating the record, and only the registry shows that. A host
        // without peers is different: it registers its new address even while it is on hold.
        let has_peers = registry.members().any(|host| host.id != config.host);
        let has_run_here = registry.host(&config.host).is_some_and(|host| host.address == config.advertise);
        if has_peers && has_run_here && !previous.is_copy {
            previous.address.clone_from(&config.advertise);
        }

        let is_asked = |host: &&HostRecord| host.id != config.host && !is_unchanged(&previous);
        let members = registry.members().filter(is_asked).cloned().collect();
        let removed = registry.hosts.iter().filter(|host| !host.is_member()).cloned().collect();
        Ok(Some(Self { identity, previous, files, is_new_copy, members, removed, log_ends }))
    }

    /// Returns a host of our cluster that calls this one, although the copied files know of no other member.
    async fn later_member(&self, config: &Config, listener: &Listener) -> Option<HostId> {
        if !self.is_new_copy {
            return None;
        }
        let wait = redial_wait(listener);
        let listening = async {
            loop {
                let caller =
                    expected_by(listener, config.tls.as_ref(), &config.host, &config.cluster_name, wait)
                        .await?;
                let has_left =
                    self.removed.iter().any(|host| host.id == caller.host && host.is_former(caller.instance));
                if caller.cluster == self.identity.cluster && !has_left {
                    return Some(caller.host);
                }
            }
        };
        timeout(wait, listening).await.ok()?
    }

    /// Returns None unless a fork is about to change directories that could be the original's, after a reboot.
    fn read_before_fork(config: &Config) -> Result<Option<Self>, BootError> {
        if !fork::is_due(config) {
            return Ok(None);
        }
        let could_be_original =
            |candidate: &Self| candidate.files == FileHistory::Unknown && !candidate.previous.is_copy;
        let Some(candidate) = Self::read(config)?.filter(could_be_original) else { return Ok(None) };
        let members = read_data(config)?.0.members().filter(|host| host.id != config.host).cloned().collect();
        Ok(Some(Self { members, ..candidate }))
    }

    /// Returns why these directories must not become a fork, or None if they may.
    async fn objection_to_fork(&self, config: &Config, listener: &Listener) -> Option<&'static str> {
        // Unlike a claim, a greeting does not make a running original warn of a copy.
        let transport = self.transport_config(config);
        let greeting = probe(
            &transport,
            &config.host,
            self.identity.instance,
            &self.previous.address,
            PeerRequest::Greet(()),
        );
        let has_called_itself = Arc::default();
        let (original, _) = tokio::select! {
            biased;
            answer = greeting => answer,
            never = turn_callers_away(listener, &transport, &has_called_itself) => match never {},
        };
        if original == Reachability::Running {
            return None;
        }
        self.investigate(config, listener).await.objection_to_fork(config.assume_copied)
    }

    async fn investigate(&self, config: &Config, listener: &Listener) -> Evidence {
        // The previous address often leads to our own port, and hosts that have swapped addresses probe each other.
        let transport = self.transport_config(config);
        let has_called_itself = Arc::<AtomicBool>::default();
        let mut evidence = tokio::select! {
            biased;
            evidence = self.collect_until_stable(config, &transport, &has_called_itself) => evidence,
            never = turn_callers_away(listener, &transport, &has_called_itself) => match never {},
        };

        let is_renamed = evidence.has_new_address && evidence.has_called_itself;
        if is_renamed && evidence.original != Reachability::Running {
            evidence.original = Reachability::Stopped;
        }
        evidence
    }

    fn transport_config(&self, config: &Config) -> z4_transport::Config {
        let own = z4_transport::HostIdentity {
            cluster: self.identity.cluster,
            cluster_name: config.cluster_name.clone(),
            host: config.host.clone(),
            instance: self.identity.instance,
            address: config.advertise.clone(),
        };
        let mut transport = z4_transport::Config::new(own, 0);
        transport.clock = config.clock.clone();
        transport.tls = config.tls.clone();
        transport
    }

    /// Collects evidence, and gives the members time to notice that a host that has moved is gone.
    async fn collect_until_stable(
        &self,
        config: &Config,
        transport: &z4_transport::Config,
        has_called_itself: &AtomicBool,
    ) -> Evidence {
        let began = Instant::now();
        loop {
            let evidence = self.collect(config, transport, has_called_itself).await;
            // A peer that has moved at the same time counts as a copy until its old connections have timed out.
            let may_change = (evidence.is_connected || evidence.has_copies_as_peers)
                && evidence.original != Reachability::Running;
            // Another host at the previous address hangs up if it finishes its own check just then.
            let is_unclear = evidence.has_new_address
                && !evidence.has_witness
                && matches!(evidence.original, Reachability::Unknown(_));
            // The name of a new container may not resolve at once.
            let awaits_own_call =
                evidence.needs_own_call() && matches!(evidence.original, Reachability::Unknown(_));
            let patience = if may_change || awaits_own_call {
                DISCONNECT_WAIT
            } else if is_unclear {
                PROBE_TIMEOUT
            } else {
                Duration::ZERO
            };
            if began.elapsed() >= patience {
                return evidence;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn collect(
        &self,
        config: &Config,
        transport: &z4_transport::Config,
        has_called_itself: &AtomicBool,
    ) -> Evidence {
        let claim = || PeerRequest::ClaimIdentity(());
        let original =
            probe(transport, &config.host, self.identity.instance, &self.previous.address, claim());
        let members = Vec::from_iter(
            self.members.iter().map(|host| probe(transport, &host.id, host.instance, &host.address, claim())),
        );
        let ((original, _), answers) = tokio::join!(original, join_all(members));
        let reports = Vec::from_iter(answers.into_iter().filter_map(|(_, report)| report));

        let mut confirmed = reports.iter().flat_map(|report| &report.confirmed);
        let is_outdated =
            confirmed.any(|index| self.log_ends.get(&index.shard).is_some_and(|end| *end < index.number));
        let has_copies_as_peers = config.initial_peers.iter().any(|(host, address)| {
            *host != config.host && reports.iter().any(|report| report.copies.contains(address))
        });

        Evidence {
            original,
            has_new_address: self.previous.address != config.advertise,
            has_copied_files: self.files == FileHistory::Copied,
            has_called_itself: has_called_itself.load(Ordering::SeqCst),
            was_refused: self.previous.is_copy,
            has_peers: !self.members.is_empty(),
            has_witness: reports.iter().any(|report| !report.may_be_copy),
            is_connected: reports.iter().any(|report| report.is_connected),
            is_outdated,
            has_copies_as_peers,
        }
    }
}

/// Finds out whether this instance of `host` runs at `address`, and what it knows about our identity.
async fn probe(
    transport: &z4_transport::Config,
    host: &HostId,
    instance: u64,
    address: &str,
    question: PeerRequest,
) -> (Reachability, Option<IdentityReport>) {
    match z4_transport::ask(transport, address, Some(host), question.into_bytes(), PROBE_TIMEOUT).await {
        Ok(answer)
            if (answer.from.cluster, answer.from.instance) != (transport.identity.cluster, instance) =>
        {
            (Reachability::Stopped, None)
        }
        Ok(answer) => match PeerResponse::read(answer.body) {
            Ok(PeerResponse::Identity(report)) => (Reachability::Running, Some(report)),
            Err(error) if error.kind() != ErrorKind::Unsupported => {
                (Reachability::Unknown(error.to_string()), None)
            }
            // Release 0.2.0 does not know claims, and a greeting has no report.
            _ => (Reachability::Running, None),
        },
        Err(error) => {
            let is_other_host =
                error.refusal().is_some_and(|refusal| refusal.reason == RefusalReason::NotForYou);
            let has_stopped = is_other_host || error.is_port_closed();
            (if has_stopped { Reachability::Stopped } else { Reachability::Unknown(error.to_string()) }, None)
        }
    }
}

/// Returns the identity in the directories, if they belong to this host and to a cluster. Whatever is wrong with them
/// is reported when the host starts.
fn member_identity(config: &Config) -> Option<HostIdentity> {
    if crate::boot::is_being_erased(config, &*config.disk).unwrap_or(false) {
        return None;
    }
    let read = |dir| identity::read(&*config.disk, dir);
    let found = read(&config.data_dir).or_else(|_| read(&config.peer_dir)).ok()??;
    identity::check(&config.data_dir, &found, &config.host, &config.cluster_name).ok()?;
    found.is_member().then_some(found)
}

/// Returns whether an earlier start has set a copied log aside, and the host has not caught up since.
fn is_recovering_copy(config: &Config) -> Result<bool, BootError> {
    // The start reports what is wrong with the directories.
    Ok(Wal::is_marked_as_copy(&*config.disk, &crate::boot::wal_config(config).dir).unwrap_or(false))
}

/// Gives copied directories that belong to no cluster a new instance id. The original may have joined a cluster since.
/// With its instance id, the copy would get the original's replicas, and vote without their logs.
fn forget_copied_newcomer(config: &Config) -> Result<(), BootError> {
    let is_copied = StartRecord::read(config)?.is_some_and(|record| {
        record.file_history(config) == FileHistory::Copied || record.has_other_log(config)
    });
    let is_newcomer = |dir| {
        let found = identity::read(&*config.disk, dir);
        matches!(found, Ok(Some(found)) if found.host == config.host && !found.is_member())
    };
    if !is_copied || !is_newcomer(&config.data_dir) || !is_newcomer(&config.peer_dir) {
        return Ok(());
    }
    crate::boot::forget_instance(config)
}

/// Returns the newest registry on disk, and the last log index of each shard.
fn read_data(config: &Config) -> Result<(Registry, BTreeMap<u32, u64>), BootError> {
    // Only a start that is not refused may set an intact log aside.
    let config = Config { has_copied_log: false, ..crate::config::fitting(config, &*config.disk) };
    let opened = crate::boot(&config, config.disk.clone(), config.clock.clone(), 0)?;
    let log_ends = opened.driver.status().iter().map(|replica| (replica.shard.0, replica.last.0)).collect();

    // The host's own copy usually has newer addresses than the last checkpoint. But a background job writes that copy,
    // so a stop can overtake it.
    let kept = records::read(&opened.opener.store);
    opened.opener.store.close();
    let checkpointed = Registry::clone(&opened.registry.read());
    let is_overtaken =
        |kept: &Registry| checkpointed.sequence > kept.sequence && checkpointed.continues(kept);
    let registry = kept?.1.filter(|kept| !is_overtaken(kept)).unwrap_or(checkpointed);
    Ok((registry, log_ends))
}

async fn on_disk<T: Send + 'static>(
    config: &Config,
    work: impl FnOnce(&Config) -> Result<T, BootError> + Send + 'static,
) -> Result<T, BootError> {
    let config = config.clone();
    run_blocking(move || work(&config)).await.map_err(|error| ReplicaFault {
        kind: ErrorKind::Internal,
        what: format!("the data directories could not be checked: {error}"),
    })?
}
