//! The service `z4.v1.Recovery`: scrubs, rescues, backups and restores.

use z4_host::{Reachability, RescueAction};
use z4_port::ApiContext;
use z4_proto::convert::{queue_name, task_id};
use z4_proto::v1;
use z4_proto::v1::recovery_server::Recovery;
use z4_service::{
    Backup, BackupShard, CallContext, KEY_STORE, RescueOptions, RescuePreview, RestoreTarget, ShardRescuePlan,
};
use z4_types::{BucketSet, Failure, HostId, Millis, ShardId};

pub(crate) struct RecoveryService(pub(crate) ApiContext);

z4_port::methods! {
    impl Recovery for RecoveryService, in v1 {
        scrub(ScrubRequest) -> ScrubResponse = scrub;
        rescue(RescueRequest) -> RescueResponse = rescue;
        salvage(SalvageRequest) -> SalvageResponse = salvage;
        begin_backup(BeginBackupRequest) -> BeginBackupResponse = begin_backup;
        read_backup(ReadBackupRequest) -> ReadBackupResponse = read_backup;
        end_backup(EndBackupRequest) -> EndBackupResponse = end_backup;
        plan_restore(PlanRestoreRequest) -> PlanRestoreResponse = plan_restore;
        prepare_restore(PrepareRestoreRequest) -> PrepareRestoreResponse = prepare_restore;
        begin_restore(BeginRestoreRequest) -> BeginRestoreResponse = begin_restore;
        write_restore(WriteRestoreRequest) -> WriteRestoreResponse = write_restore;
        finish_restore(FinishRestoreRequest) -> FinishRestoreResponse = finish_restore;
        release_restore(ReleaseRestoreRequest) -> ReleaseRestoreResponse = release_restore;
        export_tasks(ExportTasksRequest) -> ExportTasksResponse = export_tasks;
        import_tasks(ImportTasksRequest) -> ImportTasksResponse = import_tasks;
        plan_removal(PlanRemovalRequest) -> PlanRemovalResponse = crate::removals::plan_removal;
        list_followers(ListFollowersRequest) -> ListFollowersResponse = crate::removals::list_followers;
        export_tasks_by_id(ExportTasksByIdRequest) -> ExportTasksByIdResponse = crate::removals::export_tasks_by_id;
        remove_tasks(RemoveTasksRequest) -> RemoveTasksResponse = crate::removals::remove_tasks;
        export_setup(ExportSetupRequest) -> ExportSetupResponse = crate::removals::export_setup;
        import_setup(ImportSetupRequest) -> ImportSetupResponse = crate::removals::import_setup;
        plan_erasure(PlanErasureRequest) -> PlanErasureResponse = crate::erasure::plan_erasure;
        erase_tasks(EraseTasksRequest) -> EraseTasksResponse = crate::erasure::erase_tasks;
        list_pending_tasks(ListPendingTasksRequest) -> ListPendingTasksResponse = crate::removals::list_pending_tasks;
    }
}

async fn scrub(call: CallContext<'_>, request: v1::ScrubRequest) -> Result<v1::ScrubResponse, Failure> {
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

async fn rescue(call: CallContext<'_>, request: v1::RescueRequest) -> Result<v1::RescueResponse, Failure> {
    let mut options = RescueOptions {
        lost: request.lost.into_iter().map(HostId).collect(),
        empty: request.empty,
        assume_stopped: request.assume_stopped,
        previewed: request.previewed.iter().map(|shard| (shard.name.clone(), previewed(shard))).collect(),
    };

    let rescue = if request.apply {
        call.recovery().rescue(&options).await?
    } else if request.check {
        if request.takeover {
            options.lost.extend(call.recovery().main_region()?);
        }
        call.recovery().preview_rescue(&options).await?
    } else {
        let plan = call.recovery().plan_rescue(&options.lost).await?;
        return Ok(v1::RescueResponse {
            shards: plan.into_iter().map(pb_fate).collect(),
            ..Default::default()
        });
    };

    Ok(v1::RescueResponse {
        shards: rescue.shards.into_iter().map(pb_fate).collect(),
        checked: true,
        lost: rescue.lost.into_iter().map(pb_lost_host).collect(),
        complete_until_ms: rescue.complete_until.map_or(0, |until| until.0),
    })
}

fn previewed(shard: &v1::ShardFate) -> RescuePreview {
    match (shard.fate.as_str(), shard.copies.first()) {
        ("lost", _) => RescuePreview::Nothing,
        ("continues", Some(copy)) => RescuePreview::UpTo(z4_types::Index(copy.last_index)),
        _ => RescuePreview::Everything,
    }
}

fn pb_lost_host((host, sighting): (HostId, Reachability)) -> v1::LostHost {
    let evidence = match sighting {
        Reachability::Unknown(why) => format!("assumed to be stopped; {why}"),
        Reachability::Stopped => "its port is closed".into(),
        Reachability::Empty => "it runs with empty directories".into(),
        Reachability::Running => "it is running".into(),
    };
    v1::LostHost { host: host.0, evidence }
}

async fn salvage(call: CallContext<'_>, request: v1::SalvageRequest) -> Result<v1::SalvageResponse, Failure> {
    let confirm = Some(request.confirm).filter(|confirm| !confirm.is_empty());
    let Some(report) = call.recovery().salvage(ShardId(request.shard), request.id, confirm).await? else {
        return Ok(v1::SalvageResponse { busy: true, ..Default::default() });
    };

    let pb_loss = |z4_types::SalvageLoss { kind, queue, name, text }| v1::Loss { kind, queue, name, text };
    Ok(v1::SalvageResponse {
        busy: false,
        fingerprint: report.fingerprint,
        lost_tasks: report.losses.tasks.into_iter().collect(),
        losses: report.losses.named.into_iter().map(pb_loss).collect(),
        left_out: report.losses.left_out,
    })
}

/// Answers `BeginBackup`. The server also calls this for its scheduled backups.
pub async fn begin_backup(
    call: CallContext<'_>,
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
        life: registry.life().map(|life| life.to_string()).unwrap_or_default(),
        registry: registry.encode().into(),
        shards: shards.collect(),
    })
}

/// Answers `ReadBackup`. The server also calls this for its scheduled backups.
pub async fn read_backup(
    call: CallContext<'_>,
    request: v1::ReadBackupRequest,
) -> Result<v1::ReadBackupResponse, Failure> {
    let shard = request.shard.unwrap_or_default();
    let (rows, last) = call
        .recovery()
        .read_backup(request.backup, ShardId(shard.id), &HostId(shard.host), request.part)
        .await?;
    Ok(v1::ReadBackupResponse { rows, last })
}

async fn end_backup(
    call: CallContext<'_>,
    request: v1::EndBackupRequest,
) -> Result<v1::EndBackupResponse, Failure> {
    call.recovery()
        .end_backup(request.backup, Some(Millis(request.saved_at_ms)).filter(|at| at.0 > 0))
        .await?;
    Ok(v1::EndBackupResponse {})
}

async fn plan_restore(
    call: CallContext<'_>,
    request: v1::PlanRestoreRequest,
) -> Result<v1::PlanRestoreResponse, Failure> {
    let plan = call.recovery().plan_restore(request.find_data).await?;
    Ok(v1::PlanRestoreResponse {
        registry: plan.registry.encode().into(),
        founded_at_ms: plan.founded_at.unwrap_or_default().0,
        used_shards: plan.used_shards,
    })
}

async fn prepare_restore(
    call: CallContext<'_>,
    request: v1::PrepareRestoreRequest,
) -> Result<v1::PrepareRestoreResponse, Failure> {
    call.recovery().prepare_restore(request.close, request.carried).await?;
    Ok(v1::PrepareRestoreResponse {})
}

async fn begin_restore(
    call: CallContext<'_>,
    request: v1::BeginRestoreRequest,
) -> Result<v1::BeginRestoreResponse, Failure> {
    let buckets = BucketSet::from_bytes(&request.buckets);
    let what = match (&request.registry[..], request.shard.as_str(), &buckets) {
        ([], KEY_STORE, _) => RestoreTarget::Keys,
        (registry, "", _) if request.replace => RestoreTarget::ClosedCluster(registry),
        (registry, "", _) => RestoreTarget::Cluster(registry),
        (registry, shard, Some(buckets)) => RestoreTarget::Buckets(registry, shard, buckets),
        (registry, shard, None) => RestoreTarget::Shard(registry, shard),
    };
    Ok(v1::BeginRestoreResponse { restore: call.recovery().begin_restore(what).await? })
}

async fn write_restore(
    call: CallContext<'_>,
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
    call: CallContext<'_>,
    request: v1::FinishRestoreRequest,
) -> Result<v1::FinishRestoreResponse, Failure> {
    call.recovery().finish_restore(request.restore, &request.shards, request.keep_revisions).await?;
    Ok(v1::FinishRestoreResponse {})
}

async fn release_restore(
    call: CallContext<'_>,
    request: v1::ReleaseRestoreRequest,
) -> Result<v1::ReleaseRestoreResponse, Failure> {
    Ok(v1::ReleaseRestoreResponse { was_held: call.recovery().release(request.empty).await? })
}

async fn export_tasks(
    call: CallContext<'_>,
    request: v1::ExportTasksRequest,
) -> Result<v1::ExportTasksResponse, Failure> {
    let after = (!request.after.is_empty()).then(|| task_id(&request.after, "after")).transpose()?;
    let queue = queue_name(&request.queue, "queue")?;
    let page = call.recovery().export_tasks(queue, after, request.skip_damage).await?;
    Ok(v1::ExportTasksResponse {
        lines: page.lines,
        damage: page.damage,
        missing: page.missing.iter().map(ToString::to_string).collect(),
    })
}

async fn import_tasks(
    call: CallContext<'_>,
    request: v1::ImportTasksRequest,
) -> Result<v1::ImportTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let request_id = z4_proto::convert::request_id(&request.request_id, &queue, "request_id")?;
    let made =
        call.recovery().import_tasks(queue, request_id, &request.lines).await?.into_iter().map(|made| {
            match made {
                Ok(made) => {
                    v1::ImportedTask { id: made.id.to_string(), existed: made.existed, error: String::new() }
                }
                Err(failure) => v1::ImportedTask { error: failure.to_string(), ..Default::default() },
            }
        });
    Ok(v1::ImportTasksResponse { tasks: made.collect() })
}

fn pb_fate(ShardRescuePlan { name, fate, copies, .. }: ShardRescuePlan) -> v1::ShardFate {
    let (fate, copies) = match fate {
        RescueAction::Intact => ("intact", copies),
        RescueAction::Continues(chosen) => ("continues", chosen),
        RescueAction::Forked => ("forked", copies),
        RescueAction::Lost => ("lost", copies),
    };
    let copies = copies.into_iter().map(|copy| v1::SurvivingCopy {
        host: copy.host.0,
        last_index: copy.end.1.0,
        changed_at_ms: copy.changed_at.0,
        trouble: copy.trouble.unwrap_or_default(),
    });
    v1::ShardFate { name, fate: fate.to_owned(), copies: copies.collect() }
}
