//! The service `z4.v1.Queues`. Each method has a file of its own; this one calls them, and has what several of
//! them need.
//!
//! # Not here
//! - `ListQueues` and `GetQueue`: they belong to `z4.v1.Tasks`.

mod create;
mod delete;
mod explain;
mod get;
mod groups;
mod list;
mod pause;
mod policies;
mod purge;
mod stats;
mod update;

use tonic::{Request, Response, Status, async_trait};
use z4_grpc::{Call, Door};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_proto::v1::queues_server::Queues;
use z4_tasks::command::SetQueue;
use z4_tasks::outcome::Refusal;
use z4_types::{Kind, QueueName};

use crate::moves::{follow, read_back};
use crate::{messages, status};

pub(crate) struct QueuesService {
    door: Door,
}

impl QueuesService {
    pub(crate) fn new(door: Door) -> Self {
        Self { door }
    }
}

#[async_trait]
impl Queues for QueuesService {
    async fn create_queue(
        &self,
        request: Request<v1::CreateQueueRequest>,
    ) -> Result<Response<v1::CreateQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, create::create)).await
    }

    async fn update_queue(
        &self,
        request: Request<v1::UpdateQueueRequest>,
    ) -> Result<Response<v1::UpdateQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, update::update)).await
    }

    async fn delete_queue(
        &self,
        request: Request<v1::DeleteQueueRequest>,
    ) -> Result<Response<v1::DeleteQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, delete::delete)).await
    }

    async fn get_queue_settings(
        &self,
        request: Request<v1::GetQueueSettingsRequest>,
    ) -> Result<Response<v1::GetQueueSettingsResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, get::get)).await
    }

    async fn pause_queue(
        &self,
        request: Request<v1::PauseQueueRequest>,
    ) -> Result<Response<v1::PauseQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, pause::pause)).await
    }

    async fn resume_queue(
        &self,
        request: Request<v1::ResumeQueueRequest>,
    ) -> Result<Response<v1::ResumeQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, pause::resume)).await
    }

    async fn purge_queue(
        &self,
        request: Request<v1::PurgeQueueRequest>,
    ) -> Result<Response<v1::PurgeQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, purge::purge)).await
    }

    async fn get_queue_stats(
        &self,
        request: Request<v1::GetQueueStatsRequest>,
    ) -> Result<Response<v1::GetQueueStatsResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, stats::stats)).await
    }

    async fn list_queue_stats(
        &self,
        request: Request<v1::ListQueueStatsRequest>,
    ) -> Result<Response<v1::ListQueueStatsResponse>, Status> {
        self.door.unary(request, list::list).await
    }

    async fn set_policy(
        &self,
        request: Request<v1::SetPolicyRequest>,
    ) -> Result<Response<v1::SetPolicyResponse>, Status> {
        self.door.unary(request, policies::set).await
    }

    async fn delete_policy(
        &self,
        request: Request<v1::DeletePolicyRequest>,
    ) -> Result<Response<v1::DeletePolicyResponse>, Status> {
        self.door.unary(request, policies::delete).await
    }

    async fn list_policies(
        &self,
        request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        self.door.unary(request, policies::list).await
    }

    async fn explain_queue(
        &self,
        request: Request<v1::ExplainQueueRequest>,
    ) -> Result<Response<v1::ExplainQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, explain::explain)).await
    }

    async fn set_group(
        &self,
        request: Request<v1::SetGroupRequest>,
    ) -> Result<Response<v1::SetGroupResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, groups::set)).await
    }

    async fn get_group(
        &self,
        request: Request<v1::GetGroupRequest>,
    ) -> Result<Response<v1::GetGroupResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, groups::get)).await
    }

    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, groups::list)).await
    }
}

/// Converts the answer to a command. If the shard has refused the command, the call fails.
fn accepted<T>(answer: Result<T, Refusal>) -> Result<T, Failure> {
    answer.map_err(|why| status::refusal(&why))
}

/// Creates or changes a queue on this host, and returns its new settings.
async fn set(call: Call<'_>, set: SetQueue) -> Result<v1::QueueConfig, Failure> {
    let request = v1::GetQueueSettingsRequest { queue: set.queue.to_string() };
    accepted(call.write(call.handle().set_queue(set)).await?)?;
    // The change is done. So if the read fails, we must not say that nothing was done.
    read_back(call, request, get::get).await.map(|found| found.config.unwrap_or_default()).map_err(
        |failure| {
            let what =
                format!("the queue was changed, but its new settings cannot be read: {}", failure.message);
            Failure::new(Kind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
        },
    )
}

/// Returns the settings of a queue. This host must lead its shard.
async fn config(call: Call<'_>, queue: QueueName) -> Result<v1::QueueConfig, Failure> {
    let (_, setup) = call.read(call.handle().queue_setup(queue.clone())).await?;
    Ok(messages::queue_config(queue.as_str(), &setup))
}
