//! The service `z4.v1.Tasks`. Each method has a file of its own; this one only calls them.

mod blocked;
mod cancel;
mod create;
mod explain;
mod get;
mod lease;
mod list;
mod names;
mod pull;
mod push;
mod queues;
mod redrive;
mod run;
mod selection;
mod settle;
mod split;
mod stale;
mod update;

pub(crate) use list::{bad_token, hex, page_size, unhex};
pub(crate) use queues::after;
pub(crate) use settle::give_back;

use std::sync::Arc;

use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming, async_trait};
use z4_grpc::{Door, Link, Messages, is_forwarded};
use z4_proto::v1;
use z4_proto::v1::tasks_server::Tasks;

use crate::consumers::Consumers;
use crate::moves::follow;

pub(crate) struct TasksService {
    door: Door,
    consumers: Arc<Consumers>,
}

impl TasksService {
    pub(crate) fn new(door: Door) -> Self {
        let consumers = Arc::new(Consumers::new(&door));
        Self { door, consumers }
    }
}

#[async_trait]
impl Tasks for TasksService {
    type PushStream = push::Replies;
    type PullStream = pull::Replies;

    async fn create_task(
        &self,
        request: Request<v1::CreateTaskRequest>,
    ) -> Result<Response<v1::CreateTaskResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, create::one)).await
    }

    async fn batch_create_tasks(
        &self,
        request: Request<v1::BatchCreateTasksRequest>,
    ) -> Result<Response<v1::BatchCreateTasksResponse>, Status> {
        self.door.unary(request, create::batch).await
    }

    async fn push(
        &self,
        request: Request<Streaming<v1::PushRequest>>,
    ) -> Result<Response<Self::PushStream>, Status> {
        let link = request.extensions().get::<Link>().cloned();
        Ok(Response::new(push::push(&self.door, link, Messages::of(&request)?)))
    }

    async fn pull(
        &self,
        request: Request<Streaming<v1::PullRequest>>,
    ) -> Result<Response<Self::PullStream>, Status> {
        let forwarded = is_forwarded(request.metadata());
        Ok(Response::new(pull::pull(&self.door, &self.consumers, Messages::of(&request)?, forwarded)))
    }

    async fn lease_tasks(
        &self,
        request: Request<v1::LeaseTasksRequest>,
    ) -> Result<Response<v1::LeaseTasksResponse>, Status> {
        let began = Instant::now();
        let lease = |call, request| lease::lease(call, &self.consumers, request, began);
        self.door.long_poll(request, lease::WAIT_MAX, |call, request| follow(call, request, lease)).await
    }

    async fn settle(
        &self,
        request: Request<v1::SettleRequest>,
    ) -> Result<Response<v1::SettleResponse>, Status> {
        self.door.unary(request, settle::settle).await
    }

    async fn get_task(
        &self,
        request: Request<v1::GetTaskRequest>,
    ) -> Result<Response<v1::GetTaskResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, get::get)).await
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> Result<Response<v1::ListTasksResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, list::list)).await
    }

    async fn cancel_tasks(
        &self,
        request: Request<v1::CancelTasksRequest>,
    ) -> Result<Response<v1::CancelTasksResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, cancel::cancel)).await
    }

    async fn update_task(
        &self,
        request: Request<v1::UpdateTaskRequest>,
    ) -> Result<Response<v1::UpdateTaskResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, update::one)).await
    }

    async fn update_tasks(
        &self,
        request: Request<v1::UpdateTasksRequest>,
    ) -> Result<Response<v1::UpdateTasksResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, update::many)).await
    }

    async fn run_tasks(
        &self,
        request: Request<v1::RunTasksRequest>,
    ) -> Result<Response<v1::RunTasksResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, run::run)).await
    }

    async fn redrive_tasks(
        &self,
        request: Request<v1::RedriveTasksRequest>,
    ) -> Result<Response<v1::RedriveTasksResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, redrive::redrive)).await
    }

    async fn explain_task(
        &self,
        request: Request<v1::ExplainTaskRequest>,
    ) -> Result<Response<v1::ExplainTaskResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, explain::explain)).await
    }

    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Result<Response<v1::ListQueuesResponse>, Status> {
        self.door.unary(request, queues::list).await
    }

    async fn get_queue(
        &self,
        request: Request<v1::GetQueueRequest>,
    ) -> Result<Response<v1::GetQueueResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, queues::get)).await
    }
}
