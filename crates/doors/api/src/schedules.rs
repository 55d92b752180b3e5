//! The service `z4.v1.Schedules`. Each method has a file of its own; this one calls them, and has what several of
//! them need.
//!
//! # Not here
//! - Cron expressions, time zones and slots: the host that leads the schedule's shard computes them.

mod create;
mod delete;
mod get;
mod history;
mod list;
mod pause;
mod run;
mod slots;
mod update;

use tonic::{Request, Response, Status, async_trait};
use z4_grpc::{Call, Door};
use z4_host::{ScheduleChange, next_slots};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_proto::v1::schedules_server::Schedules;
use z4_tasks::ScheduleInfo;
use z4_tasks::outcome::Refusal;
use z4_types::{Kind, Millis, QueueName};

use crate::convert::pb_schedule_status;
use crate::moves::{follow, read_back};
use crate::status;

/// How many of the next times are shown with a schedule. This is also the default for calls that list them.
const SLOTS_SHOWN: usize = 5;

pub(crate) struct SchedulesService {
    door: Door,
}

impl SchedulesService {
    pub(crate) fn new(door: Door) -> Self {
        Self { door }
    }
}

#[async_trait]
impl Schedules for SchedulesService {
    async fn create_schedule(
        &self,
        request: Request<v1::CreateScheduleRequest>,
    ) -> Result<Response<v1::CreateScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, create::create)).await
    }

    async fn update_schedule(
        &self,
        request: Request<v1::UpdateScheduleRequest>,
    ) -> Result<Response<v1::UpdateScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, update::update)).await
    }

    async fn get_schedule(
        &self,
        request: Request<v1::GetScheduleRequest>,
    ) -> Result<Response<v1::GetScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, get::get)).await
    }

    async fn list_schedules(
        &self,
        request: Request<v1::ListSchedulesRequest>,
    ) -> Result<Response<v1::ListSchedulesResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, list::list)).await
    }

    async fn pause_schedule(
        &self,
        request: Request<v1::PauseScheduleRequest>,
    ) -> Result<Response<v1::PauseScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, pause::pause)).await
    }

    async fn resume_schedule(
        &self,
        request: Request<v1::ResumeScheduleRequest>,
    ) -> Result<Response<v1::ResumeScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, pause::resume)).await
    }

    async fn run_schedule(
        &self,
        request: Request<v1::RunScheduleRequest>,
    ) -> Result<Response<v1::RunScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, run::run)).await
    }

    async fn delete_schedule(
        &self,
        request: Request<v1::DeleteScheduleRequest>,
    ) -> Result<Response<v1::DeleteScheduleResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, delete::delete)).await
    }

    async fn list_slots(
        &self,
        request: Request<v1::ListSlotsRequest>,
    ) -> Result<Response<v1::ListSlotsResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, slots::list)).await
    }

    async fn list_schedule_history(
        &self,
        request: Request<v1::ListScheduleHistoryRequest>,
    ) -> Result<Response<v1::ListScheduleHistoryResponse>, Status> {
        self.door.unary(request, |call, request| follow(call, request, history::list)).await
    }
}

/// Converts the answer to a command. If the shard has refused the command, the call fails.
fn accepted<T>(answer: Result<T, Refusal>) -> Result<T, Failure> {
    answer.map_err(|why| status::refusal(&why))
}

/// Creates or changes a schedule on this host, and returns its new state.
async fn set(call: Call<'_>, change: ScheduleChange) -> Result<v1::ScheduleStatus, Failure> {
    let request = v1::GetScheduleRequest { queue: change.queue.to_string(), name: change.name.clone() };
    accepted(call.write(call.handle().set_schedule(change)).await?)?;
    // The change is done. So if the read fails, we must not say that nothing was done.
    read_back(call, request, get::get).await.map(|found| found.schedule.unwrap_or_default()).map_err(
        |failure| {
            let what =
                format!("the schedule was changed, but its new state cannot be read: {}", failure.message);
            Failure::new(Kind::OutcomeUnknown, reason::OUTCOME_UNKNOWN, what)
        },
    )
}

/// Returns a schedule. This host must lead its shard.
async fn read(call: Call<'_>, queue: QueueName, name: String) -> Result<v1::ScheduleStatus, Failure> {
    let (now, info) = call.read(call.handle().schedule(queue, name)).await?;
    Ok(shown(&info, now))
}

/// Converts a schedule to its message in the API. If this version of z4 cannot read the cron expression, the next
/// times are missing; the schedule is paused when it should run next.
fn shown(info: &ScheduleInfo, now: Millis) -> v1::ScheduleStatus {
    let ended = info.paused.is_none() && info.next.is_none();
    let slots = if ended { Vec::new() } else { next_slots(info, now, SLOTS_SHOWN).unwrap_or_default() };
    pb_schedule_status(info, &slots)
}
