//! `backup create`, `list` and `verify`. The data goes through z4t, so the hosts need no access to the place.

use serde_json::json;
use z4_backup::{Backup, Key, Manifest, Place, RATE_DEFAULT};
use z4_proto::v1::{BeginBackupRequest, EndBackupRequest};
use z4_types::values::rough_size;

use crate::args::{BackupKey, BackupVerb};
use crate::failure::Failure;
use crate::output::{self, Column, Progress, Table, Text};
use crate::session::Session;
use crate::time::format_time;

pub(super) async fn run(z4: &Session, verb: BackupVerb) -> Result<(), Failure> {
    let (backup, note) = match verb {
        BackupVerb::List { place } => return list(z4, &Place::open(&place, false)?).await,
        BackupVerb::Create { place, keep, rate, key } => {
            if rate.is_some_and(|rate| rate < 1 << 20) {
                return Err(Failure::Usage("--rate must be at least 1MiB".to_owned()));
            }
            let (key, place) = (read_key(&key)?, Place::open(&place, true)?);
            let backup = create(z4, &place, key.as_ref(), rate.unwrap_or(RATE_DEFAULT)).await?;
            if let Some(keep) = keep {
                for name in place.prune(&backup.manifest.cluster, keep).await? {
                    output::talk(format_args!("removed {name}"));
                }
            }
            (backup, "")
        }
        BackupVerb::Verify { from, key } => {
            let backup = open(&from, &key).await?;
            verify(&backup).await?;
            (backup, " is complete and undamaged")
        }
    };
    match z4.is_json() {
        true => output::json(&as_json(&backup.place.to_string(), "complete", Some(&backup.manifest))),
        false => output::line(format_args!("{}{note}", backup.place)),
    }
}

fn read_key(key: &BackupKey) -> Result<Option<Key>, Failure> {
    Ok(key.backup_key_file.as_deref().map(Key::read).transpose()?)
}

pub(super) async fn open(from: &str, key: &BackupKey) -> Result<Backup, Failure> {
    Ok(Backup::open(Place::open(from, false)?, read_key(key)?.as_ref()).await?)
}

pub(super) async fn verify(backup: &Backup) -> Result<(), Failure> {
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

async fn create(z4: &Session, place: &Place, key: Option<&Key>, rate: u64) -> Result<Backup, Failure> {
    let client = &z4.patient_client()?;
    let frozen = client.begin_backup(BeginBackupRequest {}).await?;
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

async fn list(z4: &Session, place: &Place) -> Result<(), Failure> {
    let mut table = Table::new(
        z4.format,
        [
            Column::word("BACKUP").always(),
            Column::word("STATE"),
            Column::word("TIME"),
            Column::number("SIZE"),
        ],
    );
    let backups = place.list().await?;
    if backups.is_empty() {
        output::talk(format_args!("{place} has no backups"));
    }
    for (name, manifest) in backups {
        let state = match &manifest {
            Ok(Some(_)) => "complete",
            Ok(None) => "incomplete",
            Err(_) => "unreadable",
        };
        match manifest.ok().flatten() {
            manifest if z4.is_json() => {
                output::json(&as_json(&format!("{place}/{name}"), state, manifest.as_ref()))?
            }
            Some(manifest) => table.row([
                name.into(),
                Text::good(state),
                format_time(manifest.at).into(),
                rough_size(manifest.bytes()).into(),
            ]),
            None => table.row([name.into(), Text::bad(state), "".into(), "".into()]),
        }
    }
    table.print()
}

fn as_json(path: &str, state: &str, manifest: Option<&Manifest>) -> serde_json::Value {
    let (at, is_encrypted) =
        manifest.map(|manifest| (format_time(manifest.at), manifest.salt.is_some())).unzip();
    json!({ "backup": path, "state": state, "at": at, "bytes": manifest.map(Manifest::bytes), "encrypted": is_encrypted })
}
