//! Commands as the state machine reads them: in place, without allocating memory.

use z4_types::{BucketId, ByteReader, DurationMs, LeaseToken, MalformedBytes, QueueName, RequestId, TaskId};

use super::item::{ITEM_BYTES_MIN, RawTask, read_key};
use bytes::Bytes;

use super::fields::{owned_queue, queue_name, read_flag};
use super::{StoredValue, link, queue, schedule, update};
use crate::FailureCause;
use crate::command::{
    AttemptOutput, AttemptReport, Command, CreatePrecondition, EraseTasks, FireSchedule, FollowUp,
    LeaseVerdict, NewTask, PauseQueue, PauseSchedule, PurgeQueue, RunSchedule, SetGroup, SetQueue,
    SetSchedule, Settlement, TargetTask, UpdateTask,
};
use crate::lifecycle::lease_owner::LeaseOwner;
use crate::settings::Policies;
use crate::task_types::LeaseFilter;
use crate::transfer::MoveCommand;
use crate::workflow::batch::{BatchCommand, OpenBatch};
use crate::workflow::hand_over::{HandOverOffer, HandOverWithdrawal, SourceRowId};
use crate::workflow::link::{DependencyLinkCommand, DependencyStatuses};
use crate::workflow::requeue::RequeueCommand;

pub(super) const CREATE: u8 = 1;
pub(super) const LEASE: u8 = 2;
pub(super) const SETTLE: u8 = 3;
pub(super) const CANCEL: u8 = 4;
pub(super) const ADVANCE: u8 = 5;
pub(super) const SET_QUEUE: u8 = 6;
pub(super) const DELETE_QUEUE: u8 = 7;
pub(super) const SET_POLICIES: u8 = 8;
pub(super) const PAUSE: u8 = 9;
pub(super) const PURGE: u8 = 10;
pub(super) const CANCEL_IF: u8 = 11;
pub(super) const REDRIVE: u8 = 12;
pub(super) const UPDATE: u8 = 13;
pub(super) const RUN_NOW: u8 = 14;
pub(super) const FREE_KEY: u8 = 15;
pub(super) const SET_GROUP: u8 = 20;
pub(super) const SET_SCHEDULE: u8 = 21;
pub(super) const DELETE_SCHEDULE: u8 = 22;
pub(super) const PAUSE_SCHEDULE: u8 = 23;
pub(super) const RUN_SCHEDULE: u8 = 24;
pub(super) const FIRE: u8 = 25;
pub(super) const MOVE: u8 = 26;
pub(super) const LINK: u8 = 27;
pub(super) const CREATE_LINKED: u8 = 28;
pub(super) const IMPORT: u8 = 29;
pub(super) const PURGE_IF: u8 = 30;
pub(super) const OFFER: u8 = 31;
pub(super) const FORGET_OUTGOING: u8 = 32;
pub(super) const SEND_BACK: u8 = 33;
pub(super) const OPEN_BATCH: u8 = 34;
pub(super) const BATCH: u8 = 35;
pub(super) const CREATE_IF: u8 = 36;
pub(super) const REQUEUE: u8 = 37;
pub(super) const ERASE: u8 = 38;
pub(super) const WITHDRAW: u8 = 39;

pub(super) const ACK: u8 = 1;
pub(super) const NACK: u8 = 2;
pub(super) const NACK_DELAY: u8 = 3;
pub(super) const RELEASE: u8 = 4;
pub(super) const EXTEND: u8 = 5;
pub(super) const ACK_WITH: u8 = 6;
pub(super) const EXTEND_WITH: u8 = 7;
pub(super) const NACK_DEAD: u8 = 8;
pub(super) const NACK_SLOW: u8 = 9;
pub(super) const UNSENT: u8 = 10;
pub(super) const LOST: u8 = 11;
pub(super) const OVERDUE: u8 = 12;
pub(super) const SPARE: u8 = 13;
pub(super) const ALONE: u8 = 14;
pub(super) const RENEW: u8 = 15;
pub(super) const SILENT: u8 = 16;
// The parts of a report. They come before the verdict, in this order.
pub(super) const RUN_TIME: u8 = 17;
pub(super) const OUTPUT: u8 = 18;
/// Comes between the report and an ack.
pub(super) const FOLLOW_UPS: u8 = 19;
pub(super) const ACK_IF_LEASED: u8 = 20;
pub(super) const WITHHOLD: u8 = 21;
pub(super) const THROTTLE: u8 = 22;

/// The smallest size of a [`Settlement`] in bytes: task id, lease token and verdict.
const SETTLEMENT_BYTES_MIN: usize = 25;

/// A [`Command`] whose lists and texts are not copied: they are slices of the log entry. Rare commands are copied
/// nevertheless.
#[derive(Debug, Clone)]
pub(crate) enum RawCommand<'a> {
    Create(RawCreate<'a>),
    Lease(RawLease<'a>, LeaseFilter),
    Settle(RawList<'a>),
    Cancel(RawList<'a>),
    Advance { limit: u32 },
    SetQueue(Box<SetQueue>),
    DeleteQueue { queue: &'a str, etag: Option<u64> },
    SetPolicies(Box<Policies>),
    Pause(Box<PauseQueue>),
    Purge(Box<PurgeQueue>),
    CancelIf(RawList<'a>),
    PurgeIf(RawList<'a>),
    Erase(EraseTasks),
    Withdraw(HandOverWithdrawal),
    Redrive(RawList<'a>),
    Update(Box<UpdateTask>),
    RunNow(RawList<'a>),
    FreeKey { queue: &'a str, key: &'a str },
    SetGroup(Box<SetGroup>),
    SetSchedule(Box<SetSchedule>),
    DeleteSchedule { queue: &'a str, name: &'a str, etag: Option<u64> },
    PauseSchedule(Box<PauseSchedule>),
    RunSchedule(Box<RunSchedule>),
    Fire(Box<FireSchedule>),
    Move(Box<MoveCommand>),
    Link(DependencyLinkCommand),
    CreateLinked(DependencyStatuses, RawCreate<'a>),
    Import(Box<crate::command::ImportTasks>),
    Offer(Box<HandOverOffer>),
    ForgetOutgoing(BucketId, Vec<SourceRowId>),
    SendBack(Vec<(TargetTask, QueueName)>),
    OpenBatch(Box<OpenBatch>),
    Batch(TaskId, BatchCommand),
    Requeue(QueueName, RequeueCommand),
}

/// A `Create` command whose tasks are still encoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawCreate<'a> {
    /// The name of the queue, which has been checked.
    pub(crate) queue: &'a str,
    pub(crate) request: Option<RequestId>,
    /// Set for a `CreateIf`.
    pub(crate) condition: Option<CreatePrecondition>,
    pub(crate) items: RawList<'a>,
}

/// A `Lease` command whose texts are slices of the log entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawLease<'a> {
    /// The name of the queue, which has been checked.
    pub(crate) queue: &'a str,
    pub(crate) consumer: &'a str,
    pub(crate) owner: LeaseOwner,
    pub(crate) is_managed: bool,
    pub(crate) in_runs: bool,
    pub(crate) max: u32,
    pub(crate) max_bytes: u64,
    pub(crate) ttl: DurationMs,
}

/// A [`Settlement`] whose texts are slices of the log entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawSettlement<'a> {
    pub(crate) id: TaskId,
    pub(crate) token: LeaseToken,
    pub(crate) verdict: RawVerdict<'a>,
    pub(crate) report: RawReport<'a>,
    /// The encoded follow-ups of an ack. Empty if there are none.
    follow_ups: &'a [u8],
}

/// An [`AttemptReport`] whose texts are slices of the log entry.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RawReport<'a> {
    pub(crate) run_micros: u64,
    pub(crate) cause: Option<FailureCause>,
    pub(crate) stack_trace: &'a str,
    pub(crate) log: &'a str,
}

/// A [`LeaseVerdict`] whose texts are slices of the log entry.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RawVerdict<'a> {
    Ack { result: Option<&'a [u8]> },
    Nack { delay: Option<DurationMs>, slow_group: Option<DurationMs>, reason: &'a str },
    NackDead { reason: &'a str },
    Release { delay: DurationMs },
    Unsent,
    Lost,
    Silent,
    Overdue,
    Spare { ttl: DurationMs },
    Renew { ttl: DurationMs },
    Alone { ttl: DurationMs, is_alone: bool },
    Extend { ttl: DurationMs, progress: Option<&'a str> },
    AckIfLeased,
    Withhold { span: DurationMs },
    Throttle { pause: DurationMs },
}

/// A list in encoded form, whose elements are decoded one by one when they are needed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawList<'a> {
    left: u32,
    reader: ByteReader<'a>,
}

impl<'a> RawList<'a> {
    /// Reads the number of elements. Returns an error if so many elements cannot fit into the remaining bytes. So
    /// it is safe to allocate memory for them.
    fn read(mut reader: ByteReader<'a>, element_bytes_min: usize) -> Result<Self, MalformedBytes> {
        let left = reader.u32("list count")?;
        if (left as usize).saturating_mul(element_bytes_min) > reader.rest().len() {
            return Err(MalformedBytes("list count exceeds its bytes"));
        }
        Ok(Self { left, reader })
    }

    /// Returns how many elements are left.
    pub(crate) fn len(&self) -> usize {
        self.left as usize
    }

    fn next<T>(
        &mut self,
        read: impl FnOnce(&mut ByteReader<'a>) -> Result<T, MalformedBytes>,
    ) -> Result<Option<T>, MalformedBytes> {
        if self.left == 0 {
            self.reader.end("bytes behind a list")?;
            return Ok(None);
        }
        self.left -= 1;
        read(&mut self.reader).map(Some)
    }

    pub(crate) fn next_item(&mut self) -> Result<Option<RawTask<'a>>, MalformedBytes> {
        self.next(RawTask::read)
    }

    pub(crate) fn next_id(&mut self) -> Result<Option<TaskId>, MalformedBytes> {
        self.next(|reader| reader.u128("task id").map(TaskId))
    }

    pub(crate) fn next_target(&mut self) -> Result<Option<TargetTask>, MalformedBytes> {
        self.next(update::read_target)
    }

    pub(crate) fn next_redrive(&mut self) -> Result<Option<(TargetTask, DurationMs)>, MalformedBytes> {
        self.next(|reader| Ok((update::read_target(reader)?, DurationMs(reader.u64("delay")?))))
    }

    pub(crate) fn next_settlement(&mut self) -> Result<Option<RawSettlement<'a>>, MalformedBytes> {
        self.next(RawSettlement::read)
    }
}

impl<'a> RawCreate<'a> {
    fn read(mut reader: ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let queue = queue_name(&mut reader)?;
        let request = match reader.u8("create flags")? {
            0 => None,
            1 => Some(RequestId(reader.u128("request")?)),
            _ => return Err(MalformedBytes("unknown create flags")),
        };
        Ok(Self { queue, request, condition: None, items: RawList::read(reader, ITEM_BYTES_MIN)? })
    }

    fn tasks(mut self) -> Result<Vec<NewTask>, MalformedBytes> {
        let mut tasks = Vec::with_capacity(self.items.len());
        while let Some(item) = self.items.next_item()? {
            tasks.push(item.to_new_task());
        }
        Ok(tasks)
    }
}

impl<'a> RawSettlement<'a> {
    fn read(reader: &mut ByteReader<'a>) -> Result<Self, MalformedBytes> {
        let id = TaskId(reader.u128("task id")?);
        let token = LeaseToken(reader.u64("token")?);

        let mut report = RawReport::default();
        let mut kind = reader.u8("verdict")?;
        if kind == RUN_TIME {
            report.run_micros = reader.u64("run time")?;
            kind = reader.u8("verdict")?;
        }
        if kind == OUTPUT {
            report.cause = Some(FailureCause(reader.u64("cause")?)).filter(|cause| cause.0 != 0);
            report.stack_trace = reader.long_text("stack trace")?;
            report.log = reader.long_text("log")?;
            kind = reader.u8("verdict")?;
        }

        let mut follow_ups = &[][..];
        if kind == FOLLOW_UPS {
            follow_ups = reader.long_bytes("follow-ups")?;
            kind = reader.u8("verdict")?;
            if !matches!(kind, ACK | ACK_WITH) {
                return Err(MalformedBytes("follow-ups without an ack"));
            }
        }

        let verdict = match kind {
            ACK => RawVerdict::Ack { result: None },
            ACK_WITH => {
                let len = reader.u32("result length")? as usize;
                RawVerdict::Ack { result: Some(reader.bytes(len, "result")?) }
            }
            NACK => RawVerdict::Nack { delay: None, slow_group: None, reason: reader.long_text("reason")? },
            NACK_DELAY => RawVerdict::Nack {
                delay: Some(DurationMs(reader.u64("delay")?)),
                slow_group: None,
                reason: reader.long_text("reason")?,
            },
            NACK_SLOW => {
                let slow_group = Some(DurationMs(reader.u64("slow group")?));
                let delay = match reader.u8("nack flags")? {
                    0 => None,
                    1 => Some(DurationMs(reader.u64("delay")?)),
                    _ => return Err(MalformedBytes("unknown nack flags")),
                };
                RawVerdict::Nack { delay, slow_group, reason: reader.long_text("reason")? }
            }
            RELEASE => RawVerdict::Release { delay: DurationMs(reader.u64("delay")?) },
            ACK_IF_LEASED => RawVerdict::AckIfLeased,
            WITHHOLD => RawVerdict::Withhold { span: DurationMs(reader.u64("span")?) },
            THROTTLE => RawVerdict::Throttle { pause: DurationMs(reader.u64("pause")?) },
            UNSENT => RawVerdict::Unsent,
            LOST => RawVerdict::Lost,
            SILENT => RawVerdict::Silent,
            OVERDUE => RawVerdict::Overdue,
            RENEW => RawVerdict::Renew { ttl: DurationMs(reader.u64("ttl")?) },
            SPARE => RawVerdict::Spare { ttl: DurationMs(reader.u64("ttl")?) },
            ALONE => RawVerdict::Alone {
                ttl: DurationMs(reader.u64("ttl")?),
                is_alone: read_flag(reader, "alone")?,
            },
            EXTEND => RawVerdict::Extend { ttl: DurationMs(reader.u64("ttl")?), progress: None },
            EXTEND_WITH => RawVerdict::Extend {
                ttl: DurationMs(reader.u64("ttl")?),
                progress: Some(reader.long_text("progress")?),
            },
            NACK_DEAD => RawVerdict::NackDead { reason: reader.long_text("reason")? },
            _ => return Err(MalformedBytes("unknown verdict")),
        };
        Ok(Self { id, token, verdict, report, follow_ups })
    }

    #[inline]
    pub(crate) fn follow_ups(&self) -> Result<Vec<FollowUp>, MalformedBytes> {
        if self.follow_ups.is_empty() {
            Ok(Vec::new())
        } else {
            StoredValue::read_all(ByteReader::new(self.follow_ups))
        }
    }

    fn to_settlement(self) -> Result<Settlement, MalformedBytes> {
        let verdict = match self.verdict {
            RawVerdict::Ack { result } if !self.follow_ups.is_empty() => LeaseVerdict::AckThen {
                result: Bytes::copy_from_slice(result.unwrap_or_default()),
                follow_ups: self.follow_ups()?,
            },
            RawVerdict::Ack { result: None } => LeaseVerdict::Ack,
            RawVerdict::Ack { result: Some(result) } => {
                LeaseVerdict::AckWith { result: Bytes::copy_from_slice(result) }
            }
            RawVerdict::NackDead { reason } => LeaseVerdict::NackDead { reason: reason.to_owned() },
            RawVerdict::Nack { delay, slow_group, reason } => {
                LeaseVerdict::Nack { delay, slow_group, reason: reason.to_owned() }
            }
            RawVerdict::Release { delay } => LeaseVerdict::Release { delay },
            RawVerdict::AckIfLeased => LeaseVerdict::AckIfLeased,
            RawVerdict::Withhold { span } => LeaseVerdict::Withhold { span },
            RawVerdict::Throttle { pause } => LeaseVerdict::Throttle { pause },
            RawVerdict::Unsent => LeaseVerdict::Unsent,
            RawVerdict::Lost => LeaseVerdict::Lost,
            RawVerdict::Silent => LeaseVerdict::Silent,
            RawVerdict::Overdue => LeaseVerdict::Overdue,
            RawVerdict::Renew { ttl } => LeaseVerdict::Renew { ttl },
            RawVerdict::Spare { ttl } => LeaseVerdict::Spare { ttl },
            RawVerdict::Alone { ttl, is_alone } => LeaseVerdict::Alone { ttl, is_alone },
            RawVerdict::Extend { ttl, progress: None } => LeaseVerdict::Extend { ttl },
            RawVerdict::Extend { ttl, progress: Some(progress) } => {
                LeaseVerdict::ExtendWith { ttl, progress: progress.to_owned() }
            }
        };

        let RawReport { run_micros, cause, stack_trace, log } = self.report;
        let output = AttemptOutput { cause, stack_trace: stack_trace.to_owned(), log: log.to_owned() };
        let output = (output != AttemptOutput::default()).then(|| Box::new(output));
        Ok(Settlement {
            id: self.id,
            token: self.token,
            verdict,
            report: AttemptReport { run_micros, output },
        })
    }
}

impl<'a> RawCommand<'a> {
    /// Reads one command, without its length prefix.
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(bytes);
        match reader.u8("command kind")? {
            CREATE => RawCreate::read(reader).map(Self::Create),
            LEASE => {
                let mut lease = RawLease {
                    queue: queue_name(&mut reader)?,
                    consumer: reader.long_text("consumer")?,
                    owner: LeaseOwner(reader.u64("owner")?),
                    is_managed: read_flag(&mut reader, "managed")?,
                    max: reader.u32("max")?,
                    max_bytes: reader.u64("max_bytes")?,
                    ttl: DurationMs(reader.u64("ttl")?),
                    in_runs: false,
                };
                let (in_runs, filter) = super::lease::read_options(&mut reader)?;
                lease.in_runs = in_runs;
                reader.end("bytes behind a lease")?;
                Ok(Self::Lease(lease, filter))
            }
            SETTLE => Ok(Self::Settle(RawList::read(reader, SETTLEMENT_BYTES_MIN)?)),
            CANCEL => Ok(Self::Cancel(RawList::read(reader, 16)?)),
            ADVANCE => {
                let limit = reader.u32("limit")?;
                reader.end("bytes behind an advance")?;
                Ok(Self::Advance { limit })
            }
            SET_QUEUE => queue::read_set(reader).map(|set| Self::SetQueue(Box::new(set))),
            DELETE_QUEUE => queue::read_delete(reader).map(|(queue, etag)| Self::DeleteQueue { queue, etag }),
            SET_POLICIES => {
                queue::read_policies(reader).map(|policies| Self::SetPolicies(Box::new(policies)))
            }
            PAUSE => queue::read_pause(reader).map(|pause| Self::Pause(Box::new(pause))),
            PURGE => queue::read_purge(reader).map(|purge| Self::Purge(Box::new(purge))),
            CANCEL_IF => Ok(Self::CancelIf(RawList::read(reader, update::TARGET_BYTES_MIN)?)),
            PURGE_IF => Ok(Self::PurgeIf(RawList::read(reader, update::TARGET_BYTES_MIN)?)),
            REDRIVE => Ok(Self::Redrive(RawList::read(reader, update::TARGET_BYTES_MIN + 8)?)),
            UPDATE => update::read_update(reader).map(|update| Self::Update(Box::new(update))),
            RUN_NOW => Ok(Self::RunNow(RawList::read(reader, update::TARGET_BYTES_MIN)?)),
            FREE_KEY => {
                let (queue, key) = (queue_name(&mut reader)?, read_key(&mut reader)?);
                reader.end("bytes behind a key").map(|()| Self::FreeKey { queue, key })
            }
            SET_GROUP => queue::read_set_group(reader).map(|set| Self::SetGroup(Box::new(set))),
            SET_SCHEDULE => schedule::read_set(reader).map(|set| Self::SetSchedule(Box::new(set))),
            DELETE_SCHEDULE => {
                let (queue, name, etag) = schedule::read_delete(reader)?;
                Ok(Self::DeleteSchedule { queue, name, etag })
            }
            PAUSE_SCHEDULE => schedule::read_pause(reader).map(|pause| Self::PauseSchedule(Box::new(pause))),
            RUN_SCHEDULE => schedule::read_run(reader).map(|run| Self::RunSchedule(Box::new(run))),
            FIRE => schedule::read_fire(reader).map(|fire| Self::Fire(Box::new(fire))),
            MOVE => MoveCommand::read(reader).map(|step| Self::Move(Box::new(step))),
            OFFER => HandOverOffer::read_all(reader).map(|offer| Self::Offer(Box::new(offer))),
            FORGET_OUTGOING => {
                StoredValue::read_all(reader).map(|(bucket, rows)| Self::ForgetOutgoing(bucket, rows))
            }
            SEND_BACK => StoredValue::read_all(reader).map(Self::SendBack),
            OPEN_BATCH => OpenBatch::read_all(reader).map(|open| Self::OpenBatch(Box::new(open))),
            BATCH => StoredValue::read_all(reader).map(|(id, step)| Self::Batch(id, step)),
            ERASE => StoredValue::read_all(reader).map(Self::Erase),
            WITHDRAW => StoredValue::read_all(reader).map(Self::Withdraw),
            REQUEUE => StoredValue::read_all(reader).map(|(queue, step)| Self::Requeue(queue, step)),
            CREATE_IF => match (Some(CreatePrecondition::read(&mut reader)?), reader.u8("command kind")?) {
                (condition, CREATE) => Ok(Self::Create(RawCreate { condition, ..RawCreate::read(reader)? })),
                _ => Err(MalformedBytes("a condition without a create")),
            },
            LINK => DependencyLinkCommand::read(reader).map(Self::Link),
            IMPORT => crate::command::ImportTasks::read(reader).map(|import| Self::Import(Box::new(import))),
            CREATE_LINKED => match (link::read_standings(&mut reader)?, reader.u8("command kind")?) {
                (standings, CREATE) => Ok(Self::CreateLinked(standings, RawCreate::read(reader)?)),
                _ => Err(MalformedBytes("links without a create")),
            },
            _ => Err(MalformedBytes("unknown command kind")),
        }
    }

    /// Copies the command into a [`Command`].
    pub(crate) fn into_command(self) -> Result<Command, MalformedBytes> {
        Ok(match self {
            Self::Create(create @ RawCreate { queue, condition: Some(condition), .. }) => {
                Command::CreateIf(owned_queue(queue), condition, create.tasks()?)
            }
            Self::Erase(erase) => Command::Erase(erase),
            Self::Withdraw(withdrawal) => Command::Withdraw(withdrawal),
            Self::Requeue(queue, step) => Command::Requeue(queue, step),
            Self::Create(create @ RawCreate { queue, request, .. }) => {
                Command::Create { queue: owned_queue(queue), request, tasks: create.tasks()? }
            }
            Self::CreateLinked(standings, create @ RawCreate { queue, request, .. }) => {
                Command::CreateLinked {
                    standings,
                    queue: owned_queue(queue),
                    request,
                    tasks: create.tasks()?,
                }
            }
            Self::Lease(
                RawLease { queue, consumer, owner, is_managed, in_runs, max, max_bytes, ttl },
                filter,
            ) => Command::Lease {
                queue: owned_queue(queue),
                consumer: consumer.to_owned(),
                owner,
                is_managed,
                in_runs,
                filter,
                max,
                max_bytes,
                ttl,
            },
            Self::Settle(mut list) => {
                let mut settlements = Vec::with_capacity(list.len());
                while let Some(settlement) = list.next_settlement()? {
                    settlements.push(settlement.to_settlement()?);
                }
                Command::Settle(settlements)
            }
            Self::Cancel(mut list) => {
                let mut ids = Vec::with_capacity(list.len());
                while let Some(id) = list.next_id()? {
                    ids.push(id);
                }
                Command::Cancel(ids)
            }
            Self::Advance { limit } => Command::Advance { limit },
            Self::SetQueue(set) => Command::SetQueue(set),
            Self::DeleteQueue { queue, etag } => Command::DeleteQueue { queue: owned_queue(queue), etag },
            Self::SetPolicies(policies) => Command::SetPolicies(*policies),
            Self::Pause(pause) => Command::Pause(*pause),
            Self::Purge(purge) => Command::Purge(*purge),
            Self::CancelIf(mut list) => {
                let mut tasks = Vec::with_capacity(list.len());
                while let Some(task) = list.next_target()? {
                    tasks.push(task);
                }
                Command::CancelIf(tasks)
            }
            Self::PurgeIf(mut list) => {
                let tasks = std::iter::from_fn(|| list.next_target().transpose());
                Command::PurgeIf(tasks.collect::<Result<_, _>>()?)
            }
            Self::Redrive(mut list) => {
                let mut tasks = Vec::with_capacity(list.len());
                while let Some(task) = list.next_redrive()? {
                    tasks.push(task);
                }
                Command::Redrive(tasks)
            }
            Self::Update(update) => Command::UpdateTask(update),
            Self::RunNow(mut list) => {
                let mut tasks = Vec::with_capacity(list.len());
                while let Some(task) = list.next_target()? {
                    tasks.push(task);
                }
                Command::RunNow(tasks)
            }
            Self::FreeKey { queue, key } => {
                Command::FreeKey { queue: owned_queue(queue), key: key.to_owned() }
            }
            Self::Import(import) => Command::Import(import),
            Self::SetGroup(set) => Command::SetGroup(*set),
            Self::SetSchedule(set) => Command::SetSchedule(set),
            Self::DeleteSchedule { queue, name, etag } => {
                Command::DeleteSchedule { queue: owned_queue(queue), name: name.to_owned(), etag }
            }
            Self::PauseSchedule(pause) => Command::PauseSchedule(*pause),
            Self::RunSchedule(run) => Command::RunSchedule(*run),
            Self::Fire(fire) => Command::Fire(*fire),
            Self::Move(step) => Command::Move(step),
            Self::Offer(offer) => Command::Offer(offer),
            Self::ForgetOutgoing(bucket, rows) => Command::ForgetOutgoing(bucket, rows),
            Self::SendBack(tasks) => Command::SendBack(tasks),
            Self::OpenBatch(open) => Command::OpenBatch(open),
            Self::Batch(id, step) => Command::Batch(id, step),
            Self::Link(step) => Command::Link(step),
        })
    }
}
