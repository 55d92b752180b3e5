//! For servers in tests and benchmarks, which answer only a few calls of the service `Tasks`.
//!
//! tonic could give all methods a default. But then the compiler would not notice a call that the real server lacks.

use tonic::codegen::tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::v1;
use crate::v1::tasks_server::Tasks;

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::PartialTasksService as PartialTasks;

type Answer<T> = Result<Response<T>, Status>;

/// Defines [`PartialTasksService`] from the list of the calls that are not streams.
macro_rules! partial_tasks {
    ($($call:ident($request:ident) -> $response:ident;)*) => {
        /// The same as [`Tasks`], but only the two streams are required. Whatever implements this, implements that.
        #[tonic::async_trait]
        pub trait PartialTasksService: Send + Sync + 'static {
            /// The replies of `push`.
            type PushStream: Stream<Item = Result<v1::PushReply, Status>> + Send;
            /// The replies of `pull`.
            type PullStream: Stream<Item = Result<v1::PullReply, Status>> + Send;

            /// Opens the stream of a producer.
            async fn push(&self, requests: Request<Streaming<v1::PushRequest>>) -> Answer<Self::PushStream>;

            /// Opens the stream of a consumer.
            async fn pull(&self, requests: Request<Streaming<v1::PullRequest>>) -> Answer<Self::PullStream>;

            $(
                /// By default, answers `UNIMPLEMENTED`.
                async fn $call(&self, _: Request<v1::$request>) -> Answer<v1::$response> {
                    Err(Status::unimplemented(stringify!($call)))
                }
            )*
        }

        #[tonic::async_trait]
        impl<T: PartialTasksService> Tasks for T {
            type PushStream = <T as PartialTasksService>::PushStream;
            type PullStream = <T as PartialTasksService>::PullStream;

            async fn push(&self, requests: Request<Streaming<v1::PushRequest>>) -> Answer<Self::PushStream> {
                PartialTasksService::push(self, requests).await
            }

            async fn pull(&self, requests: Request<Streaming<v1::PullRequest>>) -> Answer<Self::PullStream> {
                PartialTasksService::pull(self, requests).await
            }

            $(
                async fn $call(&self, request: Request<v1::$request>) -> Answer<v1::$response> {
                    PartialTasksService::$call(self, request).await
                }
            )*
        }
    };
}

partial_tasks! {
    create_task(CreateTaskRequest) -> CreateTaskResponse;
    batch_create_tasks(BatchCreateTasksRequest) -> BatchCreateTasksResponse;
    lease_tasks(LeaseTasksRequest) -> LeaseTasksResponse;
    settle(SettleRequest) -> SettleResponse;
    get_task(GetTaskRequest) -> GetTaskResponse;
    wait_task(WaitTaskRequest) -> WaitTaskResponse;
    list_tasks(ListTasksRequest) -> ListTasksResponse;
    cancel_tasks(CancelTasksRequest) -> CancelTasksResponse;
    update_task(UpdateTaskRequest) -> UpdateTaskResponse;
    update_tasks(UpdateTasksRequest) -> UpdateTasksResponse;
    run_tasks(RunTasksRequest) -> RunTasksResponse;
    redrive_tasks(RedriveTasksRequest) -> RedriveTasksResponse;
    free_key(FreeKeyRequest) -> FreeKeyResponse;
    list_consumers(ListConsumersRequest) -> ListConsumersResponse;
    explain_task(ExplainTaskRequest) -> ExplainTaskResponse;
    list_queues(ListQueuesRequest) -> ListQueuesResponse;
    get_queue(GetQueueRequest) -> GetQueueResponse;
}
