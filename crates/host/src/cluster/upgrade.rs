//! A host's part in an upgrade: it says what it can run, and closes its directories to older programs (ADR-0039).
//!
//! # Invariants
//! - The registry hears what the directories demand only after that is on disk.

use std::sync::{Arc, Weak};

use z4_registry::{Command, Program, Registry, UpgradeCommand, Versions};
use z4_types::{ClusterVersion, Kind};

use super::replicas::blocking;
use super::{Cluster, PASS};
use crate::boot::write_identity;
use crate::error::Error;
use crate::identity::Identity;
use crate::registry_shard::SHARD;

/// The pause between two steps of a host that forms a cluster alone. Its first callers wait for these.
const FOUNDING_PASS: std::time::Duration = std::time::Duration::from_millis(5);

/// Takes the next step, again and again, until the host stops.
pub(super) async fn follow(this: Weak<Cluster>) {
    let mut required = Versions::default();
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        let is_founding = cluster.config.bootstrap && cluster.registry().is_new();
        if let Err(error) = step(cluster, &mut required).await {
            tracing::debug!(%error, "the versions of this host could not be recorded; this is tried again");
        }
        tokio::time::sleep(if is_founding { FOUNDING_PASS } else { PASS }).await;
    }
}

async fn step(cluster: Arc<Cluster>, required: &mut Versions) -> Result<(), Error> {
    let (registry, newest, now) =
        (cluster.registry(), cluster.config.machines.versions(), cluster.clock.wall());
    let Some(known) = registry.host(&cluster.config.host).filter(|_| cluster.identity().is_member()) else {
        return Ok(());
    };
    required.raise(&cluster.identity().required);
    if !required.covers(&registry.upgrade.wanted) && newest.can_run(&registry.upgrade.wanted).is_ok() {
        let (mut identity, this) =
            (Identity { required: required.clone(), ..cluster.identity().clone() }, Arc::clone(&cluster));
        identity.required.raise(&registry.upgrade.wanted);
        *required = blocking(move || match write_identity(&this.config, &*this.disk, &identity) {
            Ok(()) => Ok(identity.required),
            Err(error) => Err(Error::Storage(Kind::Internal, error.to_string())),
        })
        .await?;
    }
    let since = if known.program.newest == newest { known.program.since } else { now };
    let program =
        Program { release: env!("CARGO_PKG_VERSION").into(), newest, since, required: required.clone() };
    if known.program != program {
        automate_replication(&cluster, &registry).await?;
        cluster
            .router
            .change(&Command::Upgrade(UpgradeCommand::Report { host: known.id.clone(), program }))
            .await?;
    } else if cluster.leads(SHARD) && registry.upgrade_due().is_some_and(|due| due <= now) {
        // The wall clock of a single host could be a day ahead. That of the shard follows the majority.
        let now =
            cluster.router.local.look(|driver| driver.applied(SHARD).map(|shown| shown.now.wall)).await?;
        cluster.change_here(&Command::Upgrade(UpgradeCommand::Tick { now: now.unwrap_or_default() })).await?;
    }
    Ok(())
}

/// Gives a new cluster its default replication, as soon as all founders are known to understand that (ADR-0047). The
/// cluster stays new until our next report, so a crash cannot skip this.
async fn automate_replication(cluster: &Cluster, registry: &Registry) -> Result<(), Error> {
    let is_time = registry.is_new() && registry.upgrade.wanted.cluster() >= ClusterVersion::SECOND;
    if is_time && cluster.config.founds_automatic_replication() {
        let founded_with = Some(cluster.config.layout().replication);
        cluster.router.change(&Command::AutomateReplication { founded_with }).await?;
    }
    Ok(())
}
