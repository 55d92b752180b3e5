//! `replica create`, `delete`, `promote` and `demote`: change one replica of a shard, and wait until that is done.

use z4_client::{ReplicaRole, ShardPlacement};

use super::shard_list;
use crate::args::{NamedReplica, ReplicaVerb};
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::session::Session;
use crate::shards::{finish, role, settle};

pub(super) async fn run(z4: &Session, verb: ReplicaVerb) -> Result<(), Failure> {
    let client = &z4.client;
    let (mut shard, named, wanted) = match verb {
        ReplicaVerb::List { shard, which } => return shard_list::replicas(z4, shard, which).await,
        ReplicaVerb::Create { replica: named, learner } => {
            let shard = client.create_replica(&named.shard, &named.host, learner).await?;
            (shard, named, Some(if learner { ReplicaRole::Learner } else { ReplicaRole::Voter }))
        }
        ReplicaVerb::Delete { replica: named, consent } => {
            if !agreed_to_delete(z4, &named, consent).await? {
                return Ok(());
            }
            (client.delete_replica(&named.shard, &named.host).await?, named, None)
        }
        ReplicaVerb::Promote(named) => {
            (client.promote_replica(&named.shard, &named.host).await?, named, Some(ReplicaRole::Voter))
        }
        ReplicaVerb::Demote(named) => {
            (client.demote_replica(&named.shard, &named.host).await?, named, Some(ReplicaRole::Learner))
        }
    };
    if let Some(wanted) = wanted.filter(|_| !named.wait.no_wait) {
        shard = arrive(z4, &shard, &named.host, wanted).await?;
    }
    let has = wanted.map_or_else(|| "no replica".to_owned(), |wanted| format!("a {}", role(wanted)));
    let done = format!("{} now has {has} of shard {}", named.host, shard.name);
    finish(z4, shard, named.wait, &done).await
}

async fn agreed_to_delete(
    z4: &Session,
    named: &NamedReplica,
    consent: ConfirmOptions,
) -> Result<bool, Failure> {
    let NamedReplica { shard: name, host, .. } = named;
    let mut preview = Preview::asking_only_people(z4).await?;
    preview.line("deletes", format!("the replica of shard {name} on {host}"));

    if let Some(shard) = preview.if_allowed(z4.client.get_newest_shard(name).await)? {
        let others = Vec::from_iter(shard.replicas.iter().filter(|replica| replica.host != *host));
        if others.len() == shard.replicas.len() {
            return Err(Failure::NotFound(format!(
                "{host} has no replica of shard {name}; see `z4t shard show {name}`"
            )));
        }
        preview.fact("replicas_left", others.len());
        let others = others.iter().map(|it| format!("{} ({}, {})", it.host, role(it.role()), it.state));
        preview.line("leaves", some_of(others));
    }
    preview.agreed(z4, consent, "Delete this replica?")
}

/// Waits until `host` has a replica in the `wanted` role. Fails if the shard comes to rest without it, for example
/// because the host was lost meanwhile.
pub(super) async fn arrive(
    z4: &Session,
    shard: &ShardPlacement,
    host: &str,
    wanted: ReplicaRole,
) -> Result<ShardPlacement, Failure> {
    let shard = settle(z4, shard).await?;
    if shard.replicas.iter().any(|replica| replica.host == host && replica.role() == wanted) {
        return Ok(shard);
    }
    let why = shard.problems.first().map_or("see `z4t events --cluster`", String::as_str);
    Err(Failure::Failed(format!("{host} did not get a {} of shard {}: {why}", role(wanted), shard.name)))
}
