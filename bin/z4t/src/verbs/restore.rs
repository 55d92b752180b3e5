//! `restore FROM`, `restore --release` and `kv import FILE`. The whole source is checked before the cluster is touched.

use bytes::Bytes;
use serde_json::json;
use z4_backup::{Backup, EtcdSnapshot, SavedQueue, pieces};
use z4_client::Client;
use z4_proto::v1::{BeginRestoreRequest, FinishRestoreRequest, ReleaseRestoreRequest, WriteRestoreRequest};
use z4_types::QueueName;

use super::backup::{self, meter};
use super::task_export::Importer;
use crate::args::Restore;
use crate::failure::Failure;
use crate::output::{self, things};
use crate::session::Session;
use crate::time::format_time;

/// Hosts install at least so many bytes during one call of `FinishRestore`.
const INSTALLED_BYTES_MIN: usize = 256 << 20;

pub(super) async fn run(
    z4: &Session,
    Restore { from, queue, shard: only, key, .. }: Restore,
) -> Result<(), Failure> {
    let Some(from) = from else {
        let was_held = z4.client.release_restore(ReleaseRestoreRequest {}).await?.was_held;
        return say(
            z4,
            &json!({ "released": was_held }),
            if was_held { "deliveries and schedules go on" } else { "nothing was held" },
        );
    };
    let mut backup = backup::open(&from, &key).await?;
    if let Some(queue) = queue {
        return restore_queue(z4, &backup, &queue).await;
    }
    if let Some(only) = &only {
        let names = Vec::from_iter(backup.manifest.shards.iter().map(|shard| shard.name.as_str())).join(", ");
        backup.manifest.shards.retain(|shard| shard.name == *only);
        if backup.manifest.shards.is_empty() {
            return Err(Failure::NotFound(format!("the backup has no shard {only}, only {names:.200}")));
        }
    }
    backup::verify(&backup).await?;
    let request = BeginRestoreRequest {
        registry: backup.read(&backup.manifest.registry).await?,
        shard: only.clone().unwrap_or_default(),
    };
    let (mut upload, mut progress) =
        (Upload::begin(z4, request).await?, meter("restored", backup.manifest.bytes()));
    for shard in &backup.manifest.shards {
        for part in &shard.parts {
            for rows in pieces(backup.read(part).await?)? {
                upload.write(&shard.name, rows).await?;
            }
            progress(part.bytes);
        }
        upload.write(&shard.name, Bytes::new()).await?;
    }
    drop(progress);
    upload.finish(false).await?;
    let at = format_time(backup.manifest.at);
    say(
        z4,
        &json!({ "backup": backup.place.to_string(), "at": at }),
        &format!("restored the state of {at}"),
    )?;
    if only.is_none() {
        output::talk(format_args!(
            "deliveries and schedules are held; when you are ready: z4t restore --release"
        ));
    }
    Ok(())
}

pub(super) async fn import_keys(z4: &Session, file: &str) -> Result<(), Failure> {
    let bytes =
        std::fs::read(file).map_err(|error| Failure::Failed(format!("cannot read {file}: {error}")))?;
    let EtcdSnapshot { revision, keys, leases, rows } =
        EtcdSnapshot::read(&bytes.into(), z4.clock().await.now())?;
    let mut upload =
        Upload::begin(z4, BeginRestoreRequest { registry: Bytes::new(), shard: "kv".into() }).await?;
    for rows in pieces(rows)?.into_iter().chain([Bytes::new()]) {
        upload.write("kv", rows).await?;
    }
    upload.finish(true).await?;
    let text = format!(
        "imported {} and {} at revision {revision}",
        things(keys as u64, "key"),
        things(leases as u64, "lease")
    );
    say(z4, &json!({ "keys": keys, "leases": leases, "revision": revision }), &text)
}

async fn restore_queue(z4: &Session, backup: &Backup, queue: &str) -> Result<(), Failure> {
    let name = QueueName::new(queue).map_err(|why| Failure::Usage(why.to_string()))?;
    let saved = SavedQueue::find(backup, name, meter("searched", backup.manifest.bytes())).await?;
    let mut saved =
        saved.ok_or_else(|| Failure::NotFound(format!("{} has no tasks of queue {queue}", backup.place)))?;
    if let Err(error) = z4.client.create_queue(queue, Default::default()).await
        && error.kind() != z4_types::Kind::AlreadyExists
    {
        return Err(error.into());
    }
    // Some of the tasks may have run since the backup.
    z4.client.pause_queue(queue, "restored from a backup", &super::author(None)).await?;
    output::talk(format_args!("{queue} is paused; when you are ready: z4t queue resume {queue}"));
    let mut importer = Importer::new(z4, None)?;
    while let Some(lines) = saved.next_lines()? {
        for line in lines {
            importer.add(line).await?;
        }
    }
    importer.finish(z4).await
}

fn say(z4: &Session, json: &serde_json::Value, text: &str) -> Result<(), Failure> {
    if z4.is_json() { output::json(json) } else { output::line(text) }
}

/// Rows on their way into a cluster.
struct Upload {
    client: Client,
    restore: u64,
    /// The shards that are complete.
    shards: Vec<String>,
    /// The number of the next part of the current shard.
    part: u32,
    bytes: usize,
}

impl Upload {
    async fn begin(z4: &Session, request: BeginRestoreRequest) -> Result<Self, Failure> {
        let client = z4.patient_client()?;
        Ok(Self {
            restore: client.begin_restore(request).await?.restore,
            client,
            shards: Vec::new(),
            part: 0,
            bytes: 0,
        })
    }

    /// Without rows, this ends the shard.
    async fn write(&mut self, shard: &str, rows: Bytes) -> Result<(), Failure> {
        let request =
            WriteRestoreRequest { restore: self.restore, shard: shard.into(), part: self.part, rows };
        (self.part, self.bytes) = (self.part + 1, self.bytes + request.rows.len());
        if request.rows.is_empty() {
            self.shards.push(shard.into());
            self.part = 0;
        }
        Ok(self.client.write_restore(request).await.map(drop)?)
    }

    async fn finish(self, keep_revisions: bool) -> Result<(), Failure> {
        let (request, mut attempts) = (
            FinishRestoreRequest { restore: self.restore, shards: self.shards, keep_revisions },
            0..self.bytes / INSTALLED_BYTES_MIN,
        );
        loop {
            match self.client.finish_restore(request.clone()).await {
                Err(error) if error.kind().is_temporary() && attempts.next().is_some() => {
                    output::talk(format_args!("the hosts are installing the rows"))
                }
                finished => return Ok(finished.map(drop)?),
            }
        }
    }
}
