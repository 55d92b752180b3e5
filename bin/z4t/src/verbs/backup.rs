//! `backup create`, `list` and `verify`. The data goes through z4t, so the hosts need no access to the place.

use std::num::NonZeroUsize;

use serde_json::json;
use z4_backup::{Backup, BackupLocation, EncryptionKey, ListedBackup, Manifest, RATE_DEFAULT};
use z4_proto::v1::{BeginBackupRequest, EndBackupRequest};
use z4_types::values::rough_size;
use z4_types::{ClusterIncarnation, ErrorKind};

use crate::args::{BackupKey, BackupVerb};
use crate::confirmation::{ConfirmOptions, Preview};
use crate::failure::Failure;
use crate::output::{self, Column, Progress, Table, Text};
use crate::session::Session;
use crate::time::{format_time, local_now};

pub(super) async fn run(z4: &Session, verb: BackupVerb) -> Result<(), Failure> {
    let (backup, note) = match verb {
        BackupVerb::List { place, key } => {
            return list(z4, &BackupLocation::open(&place, false)?, read_key(&key)?).await;
        }
        BackupVerb::Create { place, keep, rate, consent, key } => {
            if rate.is_some_and(|rate| rate < 1 << 20) {
                return Err(Failure::Usage("--rate must be at least 1MiB".to_owned()));
            }
            let key = read_key(&key)?;
            let Some(named) = preview_retention(z4, &place, keep, consent).await? else { return Ok(()) };

            let place = BackupLocation::open(&place, true)?;
            let backup = create(z4, &place, key.as_ref(), rate.unwrap_or(RATE_DEFAULT)).await?;
            if let Some(keep) = keep {
                for name in backup.prune(&place, keep, |name| named.contains(name)).await? {
                    output::talk(format_args!("removed {name}"));
                }
            }
            (backup, "")
        }
        BackupVerb::Verify { from, life, key } => {
            let backup = find(&from, read_key(&key)?.as_ref(), life).await?;
            verify(&backup).await?;
            (backup, " is complete and undamaged")
        }
    };
    match z4.is_json() {
        true => {
            let life = ClusterIncarnation::at_end_of(&backup.manifest.cluster);
            output::json(&as_json(&backup.place.to_string(), "complete", life, Some(&backup.manifest)))
        }
        false => output::line(format_args!("{}{note}", backup.place)),
    }
}

/// Returns the backups that may be removed once the new one is complete, or `None` after a dry run.
async fn preview_retention(
    z4: &Session,
    place: &str,
    keep: Option<NonZeroUsize>,
    consent: ConfirmOptions,
) -> Result<Option<Vec<String>>, Failure> {
    let mut preview = Preview::of(z4).await?;
    let outdated = match (keep, z4.client.life(), BackupLocation::open(place, false)) {
        (Some(keep), Some(life), Ok(place)) => place.outdated(life, z4.clock().await.now(), keep).await?,
        _ => Vec::new(),
    };
    if outdated.is_empty() && !consent.dry_run {
        return Ok(Some(outdated));
    }

    preview.needs_yes = false;
    preview.line("creates", format!("a new backup in {place}"));
    for name in &outdated {
        preview.line("deletes", format!("{place}/{name}"));
    }
    preview.fact("removed", outdated.clone());
    Ok(preview
        .agreed(z4, consent, "Delete these backups once the new backup is complete?")?
        .then_some(outdated))
}

pub(super) fn read_key(key: &BackupKey) -> Result<Option<EncryptionKey>, Failure> {
    Ok(key.backup_key_file.as_deref().map(EncryptionKey::read).transpose()?)
}

pub(super) async fn find(
    from: &str,
    key: Option<&EncryptionKey>,
    life: Option<ClusterIncarnation>,
) -> Result<Backup, Failure> {
    Backup::find(BackupLocation::open(from, false)?, key, life, local_now()).await.map_err(|failure| {
        match failure.kind {
            ErrorKind::Conflict => Failure::Conflict(failure.message),
            _ => failure.into(),
        }
    })
}

async fn verify(backup: &Backup) -> Result<(), Failure> {
    let mut progress = meter("checked", backup.manifest.bytes());
    for part in backup.manifest.parts() {
        backup.read(part).await?;
        progress(part.bytes);
    }
    Ok(())
}

/// Returns a function that adds bytes to a progress bar.
pub(super) fn meter(word: &'static str, total: u64) -> impl FnMut(u64) {
    let (mut progress, mut done) = (Progress::new(word), 0);
    move |bytes| {
        done += bytes;
        progress.step(&format!("{word} {}", rough_size(done)), Some(done as f64 / total.max(1) as f64));
    }
}

pub(super) async fn create(
    z4: &Session,
    place: &BackupLocation,
    key: Option<&EncryptionKey>,
    rate: u64,
) -> Result<Backup, Failure> {
    let client = &z4.patient_client()?;
    let mut frozen = client.begin_backup(BeginBackupRequest {}).await?;
    // A host of 0.1.0 names its life only in the metadata.
    if let Some(life) = client.life().filter(|_| frozen.life.is_empty()) {
        frozen.life = life.to_string();
    }

    let read = |request| async move { client.read_backup(request).await.map_err(Failure::from) };
    let made = Backup::create(
        place,
        key,
        rate,
        &frozen,
        read,
        meter("saved", frozen.shards.iter().map(|shard| shard.bytes).sum()),
    )
    .await;
    let ended = client
        .end_backup(EndBackupRequest {
            backup: frozen.backup,
            saved_at_ms: made.as_ref().map_or(0, |_| frozen.at_ms),
        })
        .await;
    if let (Ok(_), Err(error)) = (&made, ended) {
        output::talk(format_args!("the backup is complete, but the metrics may not show it: {error}"));
    }
    made
}

async fn list(z4: &Session, place: &BackupLocation, key: Option<EncryptionKey>) -> Result<(), Failure> {
    let mut table = Table::new(
        z4.format,
        [
            Column::word("BACKUP").always(),
            Column::word("STATE"),
            Column::word("LIFE"),
            Column::word("TIME"),
            Column::number("SIZE"),
        ],
    );
    let backups = place.list_with_lives(key.as_ref()).await?;
    if backups.is_empty() {
        output::talk(format_args!("{place} has no backups"));
    }
    for ListedBackup { name, life, manifest } in backups {
        let shown_life = life.map_or("unknown".into(), |life| life.to_string()).into();
        let state = match &manifest {
            Ok(Some(manifest)) if place.child(&name).has_parts(manifest).await? => "complete",
            Ok(Some(_)) => "damaged",
            Ok(None) => "incomplete",
            Err(_) => "unreadable",
        };
        match manifest.ok().flatten() {
            manifest if z4.is_json() => {
                output::json(&as_json(&format!("{place}/{name}"), state, life, manifest.as_ref()))?
            }
            Some(manifest) => table.row([
                name.into(),
                if state == "complete" { Text::good(state) } else { Text::bad(state) },
                shown_life,
                format_time(manifest.at).into(),
                rough_size(manifest.bytes()).into(),
            ]),
            None => table.row([name.into(), Text::bad(state), shown_life, "".into(), "".into()]),
        }
    }
    table.print()
}

fn as_json(
    path: &str,
    state: &str,
    life: Option<ClusterIncarnation>,
    manifest: Option<&Manifest>,
) -> serde_json::Value {
    let (at, is_encrypted) =
        manifest.map(|manifest| (format_time(manifest.at), manifest.salt.is_some())).unzip();
    json!({
        "backup": path, "state": state, "life": life.map(|life| life.to_string()), "at": at,
        "bytes": manifest.map(Manifest::bytes), "encrypted": is_encrypted,
    })
}
