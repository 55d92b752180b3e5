//! The calls of `z4.v1.Recovery` and `z4.v1.Upgrades`, for tools such as `z4t`. They take the messages as they are.

use z4_proto::v1::recovery_client::RecoveryClient;
use z4_proto::v1::upgrades_client::UpgradesClient;
use z4_proto::{MESSAGE_BYTES_MAX, v1};

use crate::call::Idempotency;
use crate::endpoints::RouteKey;
use crate::{Client, Error};

macro_rules! calls {
    ($service:ident: $($name:ident($request:ident) -> $answer:ident;)*) => {
        impl Client {$(
            #[doc = concat!("Sends a [`v1::", stringify!($request), "`].\n\n# Errors\nAn error of any kind.")]
            pub async fn $name(&self, request: v1::$request) -> Result<v1::$answer, Error> {
                let send = |channel, request| async move {
                    $service::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).$name(request).await
                };
                self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
            }
        )*}
    };
}

calls! {
    RecoveryClient:
    scrub(ScrubRequest) -> ScrubResponse;
    rescue(RescueRequest) -> RescueResponse;
    salvage(SalvageRequest) -> SalvageResponse;
    begin_backup(BeginBackupRequest) -> BeginBackupResponse;
    read_backup(ReadBackupRequest) -> ReadBackupResponse;
    end_backup(EndBackupRequest) -> EndBackupResponse;
    plan_restore(PlanRestoreRequest) -> PlanRestoreResponse;
    prepare_restore(PrepareRestoreRequest) -> PrepareRestoreResponse;
    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse;
    write_restore(WriteRestoreRequest) -> WriteRestoreResponse;
    finish_restore(FinishRestoreRequest) -> FinishRestoreResponse;
    release_restore(ReleaseRestoreRequest) -> ReleaseRestoreResponse;
    export_tasks(ExportTasksRequest) -> ExportTasksResponse;
    plan_removal(PlanRemovalRequest) -> PlanRemovalResponse;
    list_followers(ListFollowersRequest) -> ListFollowersResponse;
    export_tasks_by_id(ExportTasksByIdRequest) -> ExportTasksByIdResponse;
    export_setup(ExportSetupRequest) -> ExportSetupResponse;
    import_setup(ImportSetupRequest) -> ImportSetupResponse;
    plan_erasure(PlanErasureRequest) -> PlanErasureResponse;
    erase_tasks(EraseTasksRequest) -> EraseTasksResponse;
    list_pending_tasks(ListPendingTasksRequest) -> ListPendingTasksResponse;
}

calls! {
    UpgradesClient:
    can_stop(CanStopRequest) -> CanStopResponse;
    reserve_stop(CanStopRequest) -> CanStopResponse;
    get_upgrade(UpgradeRequest) -> UpgradeState;
    hold_upgrade(UpgradeRequest) -> UpgradeState;
    finish_upgrade(UpgradeRequest) -> UpgradeState;
}

impl Client {
    /// Sends a [`v1::ImportTasksRequest`]. If it has no request id, it gets a random one, so that a retry doesn't bring
    /// back the tasks that workers have finished since the first attempt.
    ///
    /// # Errors
    /// An error of any kind. After `OutcomeUnknown`, any of the tasks may be imported.
    pub async fn import_tasks(
        &self,
        mut request: v1::ImportTasksRequest,
    ) -> Result<v1::ImportTasksResponse, Error> {
        if request.request_id.is_empty() {
            request.request_id = crate::request_id();
        }
        let send = |channel, request| async move {
            RecoveryClient::new(channel)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .import_tasks(request)
                .await
        };
        self.call(RouteKey::Nothing, Idempotency::SameId, request, send).await
    }

    /// Sends a [`v1::RemoveTasksRequest`]. It is not repeated if it may have been done, because the second answer would
    /// say that nothing was removed.
    ///
    /// # Errors
    /// An error of any kind. After `OutcomeUnknown`, any of the tasks may be removed.
    pub async fn remove_tasks(
        &self,
        request: v1::RemoveTasksRequest,
    ) -> Result<v1::RemoveTasksResponse, Error> {
        let send = |channel, request| async move { RecoveryClient::new(channel).remove_tasks(request).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }
}
