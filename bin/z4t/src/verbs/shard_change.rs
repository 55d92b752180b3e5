//! `shard create`, `update`, `move`, `split` and `delete`.
//!
//! Each stores a wish in the cluster, and then only watches how the data moves. So Ctrl-C stops nothing.
//!
//! # Caveats
//! - `update` reads the placement and writes it back. If two people update a shard at the same moment, the last one
//!   wins.

use serde_json::json;
use z4_client::{ErrorKind, Placement, ReplicaRole, ShardPlacement};

use crate::args::{PlacementFlags, Rule, Voters, Wait};
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, things};
use crate::session::Session;
use crate::shards::{finish, settle, settle_all};

pub(super) async fn create(
    z4: &Session,
    kind: &str,
    name: &str,
    flags: PlacementFlags,
    wait: Wait,
) -> Result<(), Failure> {
    let shard = z4.client.create_shard(kind, name, Some(combine(Placement::default(), flags)?)).await?;
    let done = format!("shard {name} (number {}) is ready", shard.id);
    finish(z4, shard, wait, &done).await
}

pub(super) async fn update(
    z4: &Session,
    shard: &str,
    reset: &[Rule],
    flags: PlacementFlags,
    wait: Wait,
) -> Result<(), Failure> {
    if reset.is_empty() && flags == PlacementFlags::default() {
        return Err(Failure::Usage(
            "nothing to change; give a rule such as --voters 5, or --reset".to_owned(),
        ));
    }
    let old = z4.client.get_newest_shard(shard).await?;
    let mut rules = old.placement.unwrap_or_default();
    reset.iter().for_each(|rule| rule.reset(&mut rules));
    let new = z4.client.update_shard(&old.id.to_string(), combine(rules, flags)?).await?;
    let done = format!("shard {} updated: {}", new.name, new.placement_text);
    finish(z4, new, wait, &done).await
}

pub(super) async fn move_replica(
    z4: &Session,
    shard: &str,
    from: &str,
    to: &str,
    wait: Wait,
) -> Result<(), Failure> {
    let mut shard = z4.client.move_replica(shard, from, to).await?;
    if !wait.no_wait {
        // Every host keeps its replica of the registry, so only a vote can move there.
        let is_learner = shard.id != 0
            && shard.replicas.iter().any(|new| new.host == to && new.role() == ReplicaRole::Learner);
        let role = if is_learner { ReplicaRole::Learner } else { ReplicaRole::Voter };
        shard = super::replica::arrive(z4, &shard, to, role).await?;
    }
    let done = format!("shard {} moved from {from} to {to}", shard.name);
    finish(z4, shard, wait, &done).await
}

pub(super) async fn split(
    z4: &Session,
    shard: &str,
    name: Option<String>,
    wait: Wait,
) -> Result<(), Failure> {
    let name = match name {
        Some(name) => name,
        None => unused_name(z4).await?,
    };
    let new = z4.client.split_shard(shard, &name).await?;
    let done = format!("shard {shard} split; {name} (number {}) has half of its buckets", new.id);
    finish(z4, new, wait, &done).await
}

pub(super) async fn delete(
    z4: &Session,
    shard: &str,
    consent: ConfirmOptions,
    wait: Wait,
) -> Result<(), Failure> {
    let shard = z4.client.get_newest_shard(shard).await?;
    let (name, has_tasks) = (&shard.name, shard.kind == "tasks");
    if shard.id == 0 {
        return Err(Failure::Usage(
            "the registry cannot be deleted, because it describes the cluster".to_owned(),
        ));
    }
    if name == "kv" && shard.kind == "kv" {
        return Err(Failure::Usage(
            "this shard holds the key-value store; delete its keys instead".to_owned(),
        ));
    }

    let mut preview = Preview::of(z4).await?;
    describe_deletion(&shard, &mut preview);
    if !preview.agreed(z4, consent, &format!("Delete shard {name}?"))? {
        return Ok(());
    }

    // By number, because the name may mean another shard by now.
    z4.client.delete_shard(&shard.id.to_string()).await?;
    if has_tasks && !wait.no_wait {
        match settle(z4, &shard).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(Failure::Failed(format!("shard {name} still exists; try again"))),
        }
    }
    let is_gone = !has_tasks || !wait.no_wait;
    if z4.is_json() {
        return output::json(&json!({ "id": shard.id, "name": name, "deleted": is_gone }));
    }
    output::line(format_args!("shard {name} {}", if is_gone { "deleted" } else { "is being deleted" }))
}

fn describe_deletion(shard: &ShardPlacement, preview: &mut Preview) {
    let hosts = some_of(shard.replicas.iter().map(|replica| &replica.host));
    preview.line("deletes", format!("shard {} of kind {}, on {hosts}", shard.name, shard.kind));
    preview.fact("id", shard.id);
    preview.fact("name", shard.name.as_str());

    if shard.kind == "tasks" {
        preview.line("loses", "nothing: its queues move to the other task shards");
    } else {
        preview.line("loses", "all its data; only a backup can restore it");
    }
}

fn combine(rules: Placement, flags: PlacementFlags) -> Result<Placement, Failure> {
    if let Some(host) = flags.pinned_and_avoided() {
        return Err(Failure::Usage(format!("both --pin and --avoid name host {host}; choose one")));
    }
    match flags.required_twice() {
        Some(tag) => Err(Failure::Usage(format!(
            "a host has only one value for {tag}; to allow several values, exclude the unwanted ones with --forbid"
        ))),
        None => Ok(flags.onto(rules)),
    }
}

/// Returns a name like those that the task shards of a new cluster have.
async fn unused_name(z4: &Session) -> Result<String, Failure> {
    let shards = z4.client.list_shards().await?;
    let next = shards.last().map_or(0, |shard| shard.id) + 1;
    let mut names = (next..=u32::MAX).map(|number| format!("tasks-{number}"));
    Ok(names
        .find(|name| shards.iter().all(|shard| shard.name != *name))
        .expect("there are more numbers than shards"))
}

pub(super) async fn voters(
    z4: &Session,
    voters: Voters,
    consent: ConfirmOptions,
    wait: Wait,
) -> Result<(), Failure> {
    let Voters::Fixed(count) = voters else { return automatic_voters(z4, consent, wait).await };
    if count < 3 || consent.dry_run {
        let mut preview = Preview::asking_only_people(z4).await?;
        let voters = things(count.into(), "voter");
        preview.line("leaves", format!("up to {voters} for each shard that has no setting of its own"));
        preview.line("may fail", things(u64::from(count.saturating_sub(1) / 2), "host"));
        preview.fact("voters", count);
        if !preview.agreed(
            z4,
            consent,
            "With fewer than 3 voters, a shard stops when one of its hosts fails. Continue?",
        )? {
            return Ok(());
        }
    }

    z4.client.set_replication(count).await?;
    let text = format!("up to {}", things(count.into(), "voter"));
    finish_voters(z4, count.into(), &text, wait).await
}

async fn automatic_voters(z4: &Session, consent: ConfirmOptions, wait: Wait) -> Result<(), Failure> {
    let text = "up to 3 voters, or 5 once there are five hosts, or 7 once there are seven";
    if consent.dry_run {
        let mut preview = Preview::asking_only_people(z4).await?;
        preview.line("leaves", text);
        preview.fact("voters", "auto");
        return preview.agreed(z4, consent, "Go on?").map(drop);
    }

    z4.client.set_automatic_replication().await?;
    finish_voters(z4, "auto".into(), text, wait).await
}

async fn finish_voters(
    z4: &Session,
    voters: serde_json::Value,
    text: &str,
    wait: Wait,
) -> Result<(), Failure> {
    settle_all(z4, None, wait).await?;
    if z4.is_json() {
        return output::json(&json!({ "voters": voters }));
    }
    if wait.no_wait {
        return output::line(format_args!(
            "shards now get {text}; `z4t status` shows when their replicas are in place"
        ));
    }
    output::line(format_args!("shards now have {text}"))
}
