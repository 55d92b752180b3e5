//! The service `z4.v1.Recovery`: scrubs, rescues, backups and restores.

use z4_host::Fate;
use z4_port::Door;
use z4_proto::convert::{queue_name, task_id};
use z4_proto::v1;
use z4_proto::v1::recovery_server::Recovery;
use z4_service::{Backup, BackupShard, Call, KEY_STORE, Refilled, ShardFate};
use z4_types::{Failure, HostId, Millis, ShardId};

pub(crate) struct RecoveryService(pub(crate) Door);

z4_port::methods! {
    impl Recovery for RecoveryService, in v1 {
        scrub(ScrubRequest) -> ScrubResponse = scrub;
        rescue(RescueRequest) -> RescueResponse = rescue;
        begin_backup(BeginBackupRequest) -> BeginBackupResponse = begin_backup;
        read_backup(ReadBackupRequest) -> ReadBackupResponse = read_backup;
        end_backup(EndBackupRequest) -> EndBackupResponse = end_backup;
        begin_restore(BeginRestoreRequest) -> BeginRestoreResponse = begin_restore;
        write_restore(WriteRestoreRequest) -> WriteRestoreResponse = write_restore;
        finish_restore(FinishRestoreRequest) -> FinishRestoreResponse = finish_restore;
        release_restore(ReleaseRestoreRequest) -> ReleaseRestoreResponse = release_restore;
        export_tasks(ExportTasksRequest) -> ExportTasksResponse = export_tasks;
        import_tasks(ImportTasksRequest) -> ImportTasksResponse = import_tasks;
    }
}

async fn scrub(call: Call<'_>, request: v1::ScrubRequest) -> Result<v1::ScrubResponse, Failure> {
    let mut answer = v1::ScrubResponse::default();
    for (host, has_ended) in call.recovery().scrub(request.id).await? {
        match has_ended {
            Ok(true) => {}
            Ok(false) => answer.busy.push(host.0),
            Err(_) => answer.silent.push(host.0),
        }
    }
    Ok(answer)
}

async fn rescue(call: Call<'_>, request: v1::RescueRequest) -> Result<v1::RescueResponse, Failure> {
    let lost: Vec<_> = request.lost.into_iter().map(HostId).collect();
    let plan = match request.apply {
        true => call.recovery().rescue(&lost, &request.empty).await?,
        false => call.recovery().plan_rescue(&lost).await?,
    };
    Ok(v1::RescueResponse { shards: plan.into_iter().map(pb_fate).collect() })
}

/// Answers `BeginBackup`. The server also calls this for its scheduled backups.
pub async fn begin_backup(
    call: Call<'_>,
    _: v1::BeginBackupRequest,
) -> Result<v1::BeginBackupResponse, Failure> {
    let Backup { id, at, registry, shards } = call.recovery().begin_backup().await?;
    let shards = shards.into_iter().map(|BackupShard { shard, host, bytes }| {
        let known = &registry.shards[shard];
        v1::BackupShard {
            id: shard.0,
            name: known.name.clone(),
            kind: known.kind.to_string(),
            host: host.0,
            bytes,
        }
    });
    Ok(v1::BeginBackupResponse {
        backup: id,
        at_ms: at.0,
        cluster: call.service().handle().identity().cluster.to_string(),
        registry: registry.encode().into(),
        shards: shards.collect(),
    })
}

/// Answers `ReadBackup`. The server also calls this for its scheduled backups.
pub async fn read_backup(
    call: Call<'_>,
    request: v1::ReadBackupRequest,
) -> Result<v1::ReadBackupResponse, Failure> {
    let shard = request.shard.unwrap_or_default();
    let (rows, last) = call
        .recovery()
        .read_backup(request.backup, ShardId(shard.id), &HostId(shard.host), request.part)
        .await?;
    Ok(v1::ReadBackupResponse { rows, last })
}

async fn end_backup(call: Call<'_>, request: v1::EndBackupRequest) -> Result<v1::EndBackupResponse, Failure> {
    call.recovery()
        .end_backup(request.backup, Some(Millis(request.saved_at_ms)).filter(|at| at.0 > 0))
        .await?;
    Ok(v1::EndBackupResponse {})
}

async fn begin_restore(
    call: Call<'_>,
    request: v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreResponse, Failure> {
    let what = match (&request.registry[..], request.shard.as_str()) {
        ([], KEY_STORE) => Refilled::Keys,
        (registry, "") => Refilled::Cluster(registry),
        (registry, shard) => Refilled::Shard(registry, shard),
    };
    Ok(v1::BeginRestoreResponse { restore: call.recovery().begin_restore(what).await? })
}

async fn write_restore(
    call: Call<'_>,
    request: v1::WriteRestoreRequest,
) -> Result<v1::WriteRestoreResponse, Failure> {
    call.recovery()
        .write_restore(
            request.restore,
            &request.shard,
            request.part,
            Some(request.rows).filter(|rows| !rows.is_empty()),
        )
        .await?;
    Ok(v1::WriteRestoreResponse {})
}

async fn finish_restore(
    call: Call<'_>,
    request: v1::FinishRestoreRequest,
) -> Result<v1::FinishRestoreResponse, Failure> {
    call.recovery().finish_restore(request.restore, &request.shards, request.keep_revisions).await?;
    Ok(v1::FinishRestoreResponse {})
}

async fn release_restore(
    call: Call<'_>,
    _: v1::ReleaseRestoreRequest,
) -> Result<v1::ReleaseRestoreResponse, Failure> {
    Ok(v1::ReleaseRestoreResponse { was_held: call.recovery().release().await? })
}

async fn export_tasks(
    call: Call<'_>,
    request: v1::ExportTasksRequest,
) -> Result<v1::ExportTasksResponse, Failure> {
    let after = (!request.after.is_empty()).then(|| task_id(&request.after, "after")).transpose()?;
    Ok(v1::ExportTasksResponse {
        lines: call.recovery().export_tasks(queue_name(&request.queue, "queue")?, after).await?,
    })
}

async fn import_tasks(
    call: Call<'_>,
    request: v1::ImportTasksRequest,
) -> Result<v1::ImportTasksResponse, Failure> {
    let made = call
        .recovery()
        .import_tasks(queue_name(&request.queue, "queue")?, &request.lines)
        .await?
        .into_iter()
        .map(|made| match made {
            Ok(made) => {
                v1::ImportedTask { id: made.id.to_string(), existed: made.existed, error: String::new() }
            }
            Err(failure) => v1::ImportedTask { error: failure.to_string(), ..Default::default() },
        });
    Ok(v1::ImportTasksResponse { tasks: made.collect() })
}

fn pb_fate(ShardFate { name, fate, copies, .. }: ShardFate) -> v1::ShardFate {
    let (fate, copies) = match fate {
        Fate::Intact => ("intact", copies),
        Fate::Continues(chosen) => ("continues", chosen),
        Fate::Forked => ("forked", copies),
        Fate::Lost => ("lost", copies),
    };
    let copies = copies.into_iter().map(|copy| v1::SurvivingCopy {
        host: copy.host.0,
        last_index: copy.end.1.0,
        changed_at_ms: copy.changed_at.0,
        trouble: copy.trouble.unwrap_or_default(),
    });
    v1::ShardFate { name, fate: fate.to_owned(), copies: copies.collect() }
}
