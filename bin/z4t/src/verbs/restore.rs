//! `restore FROM`, `restore --release` and `kv import FILE` (ADR-0041).
//!
//! The whole source is checked and counted before the cluster is touched. This file chooses the backup; `cluster.rs`,
//! `shard.rs` and `restore_queue.rs` each fill something with it.

mod cluster;
mod shard;
mod upload;
mod users;
mod webhooks;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;
use z4_backup::{Backup, BackupContents, EncryptionKey, EtcdSnapshot, pieces};
use z4_proto::etcd::RangeRequest;
use z4_proto::v1::{BeginRestoreRequest, PlanRestoreRequest, ReleaseRestoreRequest};
use z4_registry::Registry;
use z4_types::{ErrorKind, Millis, reason};

use super::backup;
use super::queue_list::Queues;
use crate::args::{Restore, Wait};
use crate::confirmation::{ConfirmOptions, Preview};
use crate::failure::Failure;
use crate::output::{self, Text, things};
use crate::session::Session;
use crate::shards::{settle, settle_all};
use crate::time::format_time;
use upload::Upload;

/// The backup that is restored.
struct Source {
    backup: Backup,
    registry: Registry,
    key: Option<EncryptionKey>,
}

/// The cluster that is filled.
struct Target {
    /// Unknown if the user is not an admin.
    registry: Registry,
    founded_at: Millis,
    used_shards: Vec<String>,
}

pub(super) async fn run(z4: &Session, options: Restore) -> Result<(), Failure> {
    let Some(from) = &options.from else { return release(z4, &options).await };
    let key = backup::read_key(&options.key)?;
    let backup = backup::find(from, key.as_ref(), options.life).await?;
    let source = Source { registry: backup.registry().await?, backup, key };

    let life = source.registry.life();
    let shown_life = life.map_or("unknown".into(), |life| life.to_string());
    let place = &source.backup.place;
    if options.life.is_some() && options.life != life {
        return Err(Failure::Conflict(format!("{place} has the life ID {shown_life}; check --life")));
    }

    let is_whole = options.queue.is_none() && options.shard.is_none();
    let target = Target::read(z4, is_whole).await?;
    let mut preview = Preview::of(z4).await?;
    let at = source.backup.manifest.at;
    preview.line("backup", place.to_string());
    preview.line(
        "made",
        format!(
            "{}, with life ID {shown_life}, by cluster {}",
            z4.clock().await.both(at),
            source.registry.name
        ),
    );
    preview.fact("backup", place.to_string());
    preview.fact("backup_life", shown_life.clone());
    preview.fact("at", format_time(at));

    // A part of another cluster is nearly always a mistake in the address or in the path.
    let is_related =
        life.is_some_and(|life| z4.client.life() == Some(life) || target.registry.descends_from(life));
    if !is_whole && !is_related && options.life.is_none() {
        return Err(Failure::Conflict(format!(
            "{place} was made by another cluster; check the address and the backup. If this is intended, \
             add --life {shown_life}"
        )));
    }

    match (&options.queue, &options.shard) {
        (Some(queue), _) => {
            super::restore_queue::run(
                z4,
                &source.backup,
                queue,
                preview,
                options.consent,
                options.without_batch,
            )
            .await
        }
        (_, Some(name)) => shard::run(z4, source, &target, name, preview, &options).await,
        _ => cluster::run(z4, source, &target, preview, &options).await,
    }
}

async fn release(z4: &Session, options: &Restore) -> Result<(), Failure> {
    let mut preview = Preview::of(z4).await?;
    // An operator need not have the right to read queues.
    let queues = Queues::all(z4).await.ok();
    if let Some(queues) = &queues {
        let due = queues.list.iter().filter_map(|queue| queue.stats).map(|stats| stats.due).sum();
        preview.line("due", format!("{}; some may have run since the backup", things(due, "task")));
        preview.fact("due", due);
    }

    // A script cannot read the warning, and its drill would call production's receivers.
    preview.needs_yes = webhooks::show_present(z4, queues.as_ref(), &mut preview).await;

    let fate = if options.empty {
        "are still rejected, unless its backup was restored here"
    } else {
        "switch to this cluster permanently, unless this cluster is a fork"
    };
    preview.line("clients", format!("clients of the previous cluster {fate}"));
    if !preview.agreed(z4, options.consent, "Resume deliveries and schedules?")? {
        return Ok(());
    }

    let was_held =
        z4.patient_client()?.release_restore(ReleaseRestoreRequest { empty: options.empty }).await?.was_held;
    let text = match was_held {
        true => "deliveries and schedules have resumed",
        false if options.empty => "this cluster continues without a restore",
        false => "nothing was held",
    };
    say(z4, &json!({ "released": was_held }), text)
}

pub(super) async fn import_keys(z4: &Session, file: &str, consent: ConfirmOptions) -> Result<(), Failure> {
    let bytes =
        std::fs::read(file).map_err(|error| Failure::Failed(format!("cannot read {file}: {error}")))?;
    let EtcdSnapshot { revision, keys, leases, rows } =
        EtcdSnapshot::read(&bytes.into(), z4.clock().await.now())?;
    if keys == 0 {
        return Err(Failure::NotFound(format!(
            "{file} has no keys, so nothing was imported; check the snapshot"
        )));
    }
    let target = Target::read(z4, true).await?;
    if target.used_shards.iter().any(|shard| shard == "kv") || has_raised_revision(z4, &target).await {
        return Err(Failure::Conflict(
            "the key-value store has already been used; import into a new cluster".into(),
        ));
    }
    let coming = format!(
        "{} and {} at revision {revision}",
        things(keys as u64, "key"),
        things(leases as u64, "lease")
    );

    let mut preview = Preview::of(z4).await?;
    preview.needs_yes = false;
    preview.line("restores", coming.clone());
    preview.line("deletes", "no data");
    preview.fact("keys", keys);
    if !preview.agreed(z4, consent, "Import them?")? {
        return Ok(());
    }

    let mut upload =
        Upload::begin(z4, BeginRestoreRequest { shard: "kv".into(), ..Default::default() }).await?;
    for rows in pieces(rows)?.into_iter().chain([Bytes::new()]) {
        upload.write("kv", rows).await?;
    }
    upload.finish(true).await?;
    wait_for_copies(z4, Some("kv")).await;
    say(z4, &json!({ "keys": keys, "leases": leases, "revision": revision }), &format!("imported {coming}"))
}

/// Returns whether a rescue or restore has raised the revision of an empty store, which an import would set back. The
/// cluster checks this too, but the preview should not promise an import that it will refuse.
async fn has_raised_revision(z4: &Session, Target { registry, .. }: &Target) -> bool {
    let is_readable = !registry.is_closed() && registry.shard_named("kv").is_some_and(|kv| !kv.awaits_rows());
    if registry.policies.floor == 0 || !is_readable {
        return false;
    }
    let any_key = RangeRequest { key: "any".into(), count_only: true, ..RangeRequest::default() };
    let header = z4.client.kv_range(any_key).await.ok().and_then(|response| response.header);
    header.is_some_and(|header| header.revision > 1)
}

impl Target {
    async fn read(z4: &Session, find_data: bool) -> Result<Self, Failure> {
        let plan = match z4.patient_client()?.plan_restore(PlanRestoreRequest { find_data }).await {
            Ok(plan) => plan,
            // It takes no admin to bring back a queue.
            Err(error) if error.kind() == ErrorKind::Denied && !find_data => {
                return Ok(Self {
                    registry: Registry::unknown(),
                    founded_at: Millis(0),
                    used_shards: Vec::new(),
                });
            }
            Err(error) if error.reason() == reason::RESTORING && z4.connection.login() != "secret" => {
                return Err(Failure::NotServing(format!(
                    "{error}. To run the restore itself, log in with the cluster secret (--secret-file)"
                )));
            }
            Err(error) => return Err(error.into()),
        };
        let registry = Registry::decode(&plan.registry).map_err(|why| {
            Failure::Failed(format!("{why}; use the z4t that matches the cluster's release"))
        })?;
        Ok(Self { registry, founded_at: Millis(plan.founded_at_ms), used_shards: plan.used_shards })
    }
}

impl Source {
    /// Adds what comes to the preview. Refuses if that is nothing, unless the operator `accepts_empty`.
    fn announce(
        &self,
        contents: &BackupContents,
        accepts_empty: bool,
        preview: &mut Preview,
    ) -> Result<(), Failure> {
        if contents.is_empty() && !accepts_empty {
            let place = &self.backup.place;
            return Err(Failure::NotFound(format!(
                "{place} has no data to restore, so nothing was changed; choose another backup from `z4t backup list {}`, \
                 or add --empty",
                place.parent()
            )));
        }
        preview.line("restores", Text::good(described(contents)));
        preview.fact("tasks", contents.tasks());
        preview.fact("queues", json!(contents.queues));
        preview.fact("keys", contents.keys);
        Ok(())
    }

    /// Checks that the queues have arrived, and prints the result.
    async fn report(&self, z4: &Session, contents: &BackupContents) -> Result<(), Failure> {
        if !contents.queues.is_empty() {
            // The list leaves out shards that are in an election, so we ask again for what it lacks.
            let listed = tasks_by_queue(&Queues::all(z4).await.unwrap_or_default());
            let client = z4.patient_client()?;
            for queue in contents.queues.keys().filter(|queue| !listed.contains_key(*queue)) {
                client.get_queue(queue).await.map_err(|error| {
                    Failure::Failed(format!(
                        "the rows are restored, but queue {queue} cannot be read: {error}"
                    ))
                })?;
            }
        }

        let at = format_time(self.backup.manifest.at);
        let facts = json!({
            "backup": self.backup.place.to_string(), "at": at, "tasks": contents.tasks(), "keys": contents.keys,
        });
        say(z4, &facts, &format!("restored the backup taken at {at}: {}", described(contents)))
    }
}

/// Counts as [`BackupContents::queues`] does.
fn tasks_by_queue(queues: &Queues) -> BTreeMap<String, u64> {
    let counted = queues.list.iter().map(|queue| {
        let stats = queue.stats.unwrap_or_default();
        let ended = stats.acked_total + stats.expired_total + stats.cancelled_total;
        (queue.queue.clone(), stats.created_total.saturating_sub(ended))
    });
    counted.collect()
}

fn described(contents: &BackupContents) -> String {
    let mut parts = Vec::new();
    parts.extend((!contents.queues.is_empty()).then(|| described_queues(&contents.queues)));
    parts.extend((contents.keys > 0).then(|| things(contents.keys, "key")));
    parts.extend(
        (contents.machine_rows > 0).then(|| things(contents.machine_rows, "row") + " of state machines"),
    );
    if parts.is_empty() { "no data".into() } else { parts.join(", ") }
}

fn described_queues(queues: &BTreeMap<String, u64>) -> String {
    format!("{} in {}", things(queues.values().sum(), "task"), things(queues.len() as u64, "queue"))
}

/// Waits until the rows of one `shard`, or of all, have their other copies: they arrive at a single replica. The
/// restore has succeeded either way, so a failure is only a warning.
async fn wait_for_copies(z4: &Session, shard: Option<&str>) {
    let copied = async {
        match shard {
            Some(name) => settle(z4, &z4.client.get_shard(name).await?).await.map(drop),
            None => settle_all(z4, None, Wait { no_wait: false }).await,
        }
    };
    if let Err(error) = copied.await {
        output::talk_of(
            "warning",
            output::TextTone::Warn,
            format_args!("the data is not fully replicated yet: {error}"),
        );
    }
}

fn say(z4: &Session, json: &serde_json::Value, text: &str) -> Result<(), Failure> {
    if z4.is_json() { output::json(json) } else { output::line(text) }
}
