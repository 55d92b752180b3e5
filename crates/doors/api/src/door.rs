//! Adds the services of the task API to a port.

use z4_port::{ApiConfig, PortBuilder, REQUEST_BYTES_MAX};
use z4_proto::keda::external_scaler_server::ExternalScalerServer;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::access_server::AccessServer;
use z4_proto::v1::admin_server::AdminServer;
use z4_proto::v1::alerts_server::AlertsServer;
use z4_proto::v1::cluster_server::ClusterServer;
use z4_proto::v1::events_server::EventsServer;
use z4_proto::v1::insights_server::InsightsServer;
use z4_proto::v1::queues_server::QueuesServer;
use z4_proto::v1::recovery_server::RecoveryServer;
use z4_proto::v1::schedules_server::SchedulesServer;
use z4_proto::v1::steps_server::StepsServer;
use z4_proto::v1::tasks_server::TasksServer;
use z4_proto::v1::upgrades_server::UpgradesServer;
use z4_proto::v1::workers_server::WorkersServer;
use z4_proto::{FILE_DESCRIPTOR_SET, MESSAGE_BYTES_MAX};

use crate::access::AccessService;
use crate::admin::AdminService;
use crate::alerts::AlertsService;
use crate::cluster::ClusterService;
use crate::events::EventsService;
use crate::insights::InsightsService;
use crate::keda::Scaler;
use crate::queues::QueuesService;
use crate::recovery::RecoveryService;
use crate::schedules::SchedulesService;
use crate::upgrades::UpgradesService;
use crate::workflows::StepsService;

use crate::tasks::{TasksService, WorkersService};

/// Calls that create tasks. They are refused first if memory is short.
const CREATES: [&str; 4] = [
    "/z4.v1.Steps/OpenBatch",
    "/z4.v1.Tasks/CreateTask",
    "/z4.v1.Tasks/BatchCreateTasks",
    "/z4.v1.Tasks/Push",
];
/// The largest size of a request that only asks for information, in bytes. Such requests are short.
const QUESTION_BYTES_MAX: usize = 64 << 10;
/// The largest size of a request that changes a queue, in bytes. All texts in its settings together have less than
/// 100 KiB.
const QUEUE_SETTINGS_BYTES_MAX: usize = 256 << 10;
/// The largest size of a request with a schedule, in bytes. It contains one task with a payload of up to 1 MiB,
/// and the rest is much smaller.
const SCHEDULE_BYTES_MAX: usize = 3 << 19;

/// Adds the services of the task API to `port`, for gRPC and for JSON over HTTP.
pub fn open(port: &mut PortBuilder) {
    let config = ApiConfig {
        descriptors: FILE_DESCRIPTOR_SET,
        creates: &CREATES,
        waits: &[],
        acks: &["/z4.v1.Tasks/Settle", "/z4.v1.Tasks/Pull", "/z4.v1.Workers/Work"],
        long_polls: &["/z4.v1.Tasks/LeaseTasks", "/z4.v1.Tasks/WaitTask", "/z4.v1.Events/ListEvents"],
        status: |failure| failure.to_status(),
    };
    let door = port.open(config);
    let tasks = TasksServer::new(TasksService::new(door.clone()))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(tasks);
    let workers = WorkersServer::new(WorkersService::new(door.clone()))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(workers);
    let steps = StepsServer::new(StepsService(door.clone()))
        .max_decoding_message_size(REQUEST_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(steps);
    let queues = QueuesServer::new(QueuesService(door.clone()))
        .max_decoding_message_size(QUEUE_SETTINGS_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(queues);
    let events = EventsServer::new(EventsService(door.clone()))
        .max_decoding_message_size(QUESTION_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(events);
    let schedules = SchedulesServer::new(SchedulesService(door.clone()))
        .max_decoding_message_size(SCHEDULE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(schedules);
    let insights = InsightsServer::new(InsightsService(door.clone()))
        .max_decoding_message_size(QUESTION_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(insights);
    let alerts = AlertsServer::new(AlertsService(door.clone()))
        .max_decoding_message_size(QUESTION_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    port.add(alerts);
    port.add(ClusterServer::new(ClusterService(door.clone())).max_decoding_message_size(QUESTION_BYTES_MAX));
    port.add(AccessServer::new(AccessService(door.clone())).max_decoding_message_size(QUESTION_BYTES_MAX));
    port.add(
        RecoveryServer::new(RecoveryService(door.clone()))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX),
    );
    port.add(
        UpgradesServer::new(UpgradesService(door.clone())).max_decoding_message_size(QUESTION_BYTES_MAX),
    );
    port.add(AdminServer::new(AdminService(door)).max_decoding_message_size(QUESTION_BYTES_MAX));
    let door = port.open(ApiConfig::new(z4_proto::keda::FILE_DESCRIPTOR_SET));
    port.add(ExternalScalerServer::new(Scaler(door)).max_decoding_message_size(QUESTION_BYTES_MAX));
    crate::http::open(port);
}
