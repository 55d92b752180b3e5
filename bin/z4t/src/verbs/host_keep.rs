//! `host keep HOST…`: drains or removes all other hosts. It is for tools that know only which hosts should remain, such
//! as Helm.

use std::collections::BTreeSet;

use super::{host_drain, remove_peer};
use crate::args::{HostDrain, HostKeep, HostRemove};
use crate::failure::Failure;
use crate::output::is_person;
use crate::session::Session;

pub(super) async fn run(z4: &Session, HostKeep { hosts, drain, yes }: HostKeep) -> Result<(), Failure> {
    if !yes && !is_person() {
        return Err(Failure::Usage(
            "this can remove several hosts, and this is not a terminal, so add --yes".into(),
        ));
    }
    let members = z4.client.cluster_info().await?.members;
    for kept in members.iter().filter(|member| member.draining && hosts.contains(&member.id)) {
        host_drain::undrain(z4, &kept.id).await?;
    }
    let members: BTreeSet<_> = members.into_iter().map(|member| member.id).collect();
    if members.is_empty() {
        return Err(Failure::NotServing("this host belongs to no cluster yet; ask another one".into()));
    }
    for host in members.iter().rev().filter(|member| !hosts.contains(member)).cloned() {
        // A misspelt name must not cost a host.
        if let Some(unknown) = hosts.iter().find(|host| !members.contains(*host)) {
            return Err(Failure::NotFound(format!(
                "there is no host {unknown}, so no host is removed; see `z4t host list`"
            )));
        }
        match drain {
            true => host_drain::drain(z4, HostDrain { host, no_wait: false, yes }).await?,
            false => remove_peer::run(z4, HostRemove { host, no_wait: false, yes }).await?,
        }
    }
    Ok(())
}
