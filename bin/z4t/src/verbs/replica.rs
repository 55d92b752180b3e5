//! `replica create`, `delete`, `promote` and `demote`: change one replica of a shard, and wait until that is done.

use z4_client::ShardPlacement;

use super::shard_list;
use crate::args::{NamedReplica, ReplicaVerb};
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::session::Session;
use crate::shards::{finish, role, settle};

pub(super) async fn run(z4: &Session, verb: ReplicaVerb) -> Result<(), Failure> {
    let client = &z4.client;
    let (shard, named, has) = match verb {
        ReplicaVerb::List { shard, which } => return shard_list::replicas(z4, shard, which).await,
        ReplicaVerb::Create { replica: named, learner } => {
            let shard = client.create_replica(&named.shard, &named.host, learner).await?;
            if !named.wait.no_wait {
                arrive(z4, &shard, &named.host).await?;
            }
            (shard, named, if learner { "a learner" } else { "a voter" })
        }
        ReplicaVerb::Delete { replica: named, consent } => {
            if !agreed_to_delete(z4, &named, consent).await? {
                return Ok(());
            }
            (client.delete_replica(&named.shard, &named.host).await?, named, "no replica")
        }
        ReplicaVerb::Promote(named) => {
            (client.promote_replica(&named.shard, &named.host).await?, named, "a voter")
        }
        ReplicaVerb::Demote(named) => {
            (client.demote_replica(&named.shard, &named.host).await?, named, "a learner")
        }
    };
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

/// Waits until `host` has its new replica. Fails if the shard comes to rest without it, for example because the host
/// was lost meanwhile.
pub(super) async fn arrive(
    z4: &Session,
    shard: &ShardPlacement,
    host: &str,
) -> Result<ShardPlacement, Failure> {
    let shard = settle(z4, shard).await?;
    if shard.replicas.iter().any(|replica| replica.host == host) {
        return Ok(shard);
    }
    let why = shard.problems.first().map_or("see `z4t events --cluster`", String::as_str);
    Err(Failure::Failed(format!("{host} did not get a replica of shard {}: {why}", shard.name)))
}
