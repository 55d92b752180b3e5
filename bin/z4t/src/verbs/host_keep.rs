//! `host keep HOST…`: drains or removes all other hosts. It is for tools that know only which hosts should remain, such
//! as Helm. They stop all other hosts when this succeeds, so it must never rely on an outdated list of hosts (P19).

use std::collections::BTreeSet;

use z4_client::{Member, ShardPlacement};

use super::host_drain;
use super::remove_peer::{self, LeaveReason};
use crate::args::{HostKeep, Wait};
use crate::confirmation::{Preview, some_of};
use crate::failure::Failure;
use crate::session::Session;
use crate::shards::settle_all;

pub(super) async fn run(z4: &Session, HostKeep { hosts, drain, consent }: HostKeep) -> Result<(), Failure> {
    let (members, shards) = current_layout(z4).await?;
    let names = BTreeSet::from_iter(members.iter().map(|member| &member.id));
    let mut others =
        Vec::from_iter(names.iter().rev().copied().filter(|name| !hosts.contains(name)).cloned());

    // The standby has no votes to give up, so it cannot be drained.
    others.retain(|host| !drain || !members.iter().any(|member| member.id == *host && member.standby));

    // Hosts that are down go first. While they are voters, the majority may need the running ones.
    others.sort_by_key(|host| !members.iter().any(|member| member.id == *host && member.silent));

    let drained = members.iter().filter(|member| member.draining && hosts.contains(&member.id));
    let drained = Vec::from_iter(drained.map(|member| &member.id));

    // A misspelt name must not cost a host.
    if let Some(unknown) = hosts.iter().find(|host| !names.contains(host))
        && !others.is_empty()
    {
        return Err(Failure::NotFound(format!(
            "there is no host {unknown}, so no host was removed; see `z4t host list`"
        )));
    }

    // The registry would refuse only the last removal, when the other hosts are already gone for good.
    let mut kept = members.iter().filter(|member| hosts.contains(&member.id));
    if !others.is_empty() && kept.all(|member| member.standby || member.learner) {
        return Err(Failure::Conflict(format!(
            "no voting host would be left, so no host was removed; keep another host too, or first promote {}",
            some_of(&hosts)
        )));
    }

    // An earlier run may have been interrupted.
    let unfinished = remove_peer::leaving_hosts(names.iter().copied(), &shards);
    if let Some(host) = unfinished.iter().find(|host| hosts.contains(host)) {
        return Err(Failure::Conflict(format!(
            "{host} is being removed, so it cannot be kept; wait with `z4t host remove {host}`, and add it again"
        )));
    }
    others.extend(unfinished.iter().cloned());

    let mut preview = Preview::of(z4).await?;
    if others.is_empty() {
        preview.line("removes", "nothing: there are no other hosts");
    } else {
        let leaving = if drain { LeaveReason::Drained } else { LeaveReason::ForGood };
        remove_peer::describe(z4, &others, leaving, consent, &mut preview).await?;
    }
    if !drained.is_empty() {
        preview.line("undrains", some_of(&drained));
    }
    if !preview.agreed(z4, consent, &format!("Keep only {}?", some_of(&hosts)))? {
        return Ok(());
    }

    // We wait at the end, and for no host in particular: Helm may start these only after this command.
    for host in &drained {
        host_drain::undrain(z4, host, Wait { no_wait: true }).await?;
    }
    for host in others {
        match drain && !unfinished.contains(&host) {
            true => host_drain::move_off(z4, host, false).await?,
            false => remove_peer::remove(z4, host, false).await?,
        }
    }

    // Drained hosts and the standby stay members.
    let is_expected = |host: &String| hosts.contains(host) || drain && names.contains(host);
    if let Some(host) = confirmed_hosts(z4).await?.iter().find(|host| !is_expected(host)) {
        return Err(Failure::Conflict(format!(
            "{host} has joined meanwhile; keep it running, and repeat this command"
        )));
    }
    Ok(settle_all(z4, None, Wait { no_wait: drained.is_empty() }).await?)
}

/// Returns the members and the shards. Any host answers these calls from its own copy of the registry, even one that
/// was removed or is cut off. So we first make a call that only a current host can answer, and the client stays there.
async fn current_layout(z4: &Session) -> Result<(Vec<Member>, Vec<ShardPlacement>), Failure> {
    let confirmed = confirmed_hosts(z4).await?;
    let shards = z4.client.list_shards().await?;
    let info = z4.client.cluster_info().await?;

    let is_listed =
        |host: &String| shards.iter().flat_map(|shard| &shard.replicas).any(|each| each.host == *host);
    if let Some(host) = confirmed.iter().find(|host| !is_listed(host)) {
        return Err(Failure::NotServing(format!(
            "host {} has not heard of {host} yet; repeat this command, or use -t to choose another host",
            info.server_id
        )));
    }
    Ok((info.members, shards))
}

/// Returns the hosts that have a replica of the registry, according to its leader.
async fn confirmed_hosts(z4: &Session) -> Result<Vec<String>, Failure> {
    let registry = z4.client.get_newest_shard("0").await?;
    Ok(registry.replicas.into_iter().map(|replica| replica.host).collect())
}
