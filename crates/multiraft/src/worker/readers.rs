//! Jobs that read a frozen state while the machine goes on: long queries, and the stream for a snapshot.
//!
//! Each of them needs a view of the rows, and the base grows for as long as a view exists. So the view stays within
//! reach of the driver, which takes it away from a job that hangs. A query that answers with a stream may wait for
//! its reader, so there the [`StreamSink`] has the view and sets the limits.

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use z4_machine::{RowReader, RowVisitor, StreamQuery};
use z4_store::{ReadView, ShardStore, SnapshotReader, Store};
use z4_types::{ErrorKind, Index, ReplicaFault};

use super::guard::{CopiedRows, ProgressReader, Watchdog, catch};
use super::job::{JobOutput, MachineJob, MachineJobResult, QueryOutput, QueryResult};
use crate::machine::RefusalReason;
use crate::replicated::{MachineRows, QueryCallback, QueryError, StreamSink, collect_answers};

/// How many of these jobs a replica can have, including those that hang.
const READERS_MAX: usize = 16;
/// How long a long query, or one read of a stream, may take: a minute.
const CALL_TICKS_MAX: u32 = 600;

/// The reading jobs of one replica. A job has no purpose any more if it was given up.
#[derive(Default)]
pub(crate) struct Readers(Vec<(Watchdog, Option<Purpose>)>);

enum Purpose {
    Query(Arc<ReadView>, QueryCallback),
    Snapshot(ReadView),
}

impl Readers {
    /// Answers a caller, or returns a job if some of its questions take long. `rows` are at the index `shown`.
    pub(crate) fn answer(
        &mut self,
        rows: &mut ShardStore,
        shown: Index,
        found: QueryOutput,
        caller: Option<Weak<()>>,
        reply: QueryCallback,
    ) -> Result<Option<MachineJob>, ReplicaFault> {
        let found = match found {
            QueryOutput::Results(found) => found,
            QueryOutput::Stream(query, sink) => {
                let job = stream(rows, query, sink)?;
                reply(Ok((shown, Vec::new())));
                return Ok(Some(job));
            }
        };
        if found.iter().all(|each| matches!(each, QueryResult::Answer(_))) {
            let answer = |each| if let QueryResult::Answer(bytes) = each { Some(bytes) } else { None };
            reply(Ok((shown, found.into_iter().filter_map(answer).collect())));
            return Ok(None);
        }
        if self.is_full() {
            reply(Err(QueryError::Refused(RefusalReason::Overloaded)));
            return Ok(Some(MachineJob::dispose(rows.id(), found, None)));
        }
        let view = Arc::new(match caller {
            Some(caller) => rows.view()?.for_caller(caller),
            None => rows.view()?,
        });
        let watchdog = Watchdog::default();
        let borrowed = BorrowedView(Arc::downgrade(&view));
        let job = MachineJob::new(rows.id(), &watchdog.progress, move |_| {
            let answer = |each| match each {
                QueryResult::Answer(bytes) => Ok(bytes),
                QueryResult::Long(read) => read(&CopiedRows(&borrowed)),
            };
            JobOutput::Answers(catch(|| collect_answers(found.into_iter().map(answer), Bytes::len)))
        });
        self.0.push((watchdog, Some(Purpose::Query(view, reply))));
        Ok(Some(job))
    }

    /// Returns a job that copies the state of a machine with its own files, for a snapshot of `rows`.
    pub(crate) fn save(
        &mut self,
        rows: &mut ShardStore,
        store: Store,
        state: Box<dyn io::Read + Send>,
    ) -> Result<MachineJob, ReplicaFault> {
        let watchdog = Watchdog::default();
        let job = MachineJob::new(rows.id(), &watchdog.progress, move |progress| {
            let fault =
                |error: io::Error| ReplicaFault { kind: ErrorKind::Internal, what: error.to_string() };
            JobOutput::Saved(catch(|| {
                store.new_attachment(&mut ProgressReader(state, progress)).map_err(fault)
            }))
        });
        self.0.push((watchdog, Some(Purpose::Snapshot(rows.view()?))));
        Ok(job)
    }

    /// Takes the result of a job. Returns a snapshot if one has become ready.
    pub(crate) fn done(&mut self, result: MachineJobResult) -> Option<SnapshotReader> {
        let at = self.0.iter().position(|(watchdog, _)| watchdog.watches(&result.progress))?;
        match (self.0.remove(at).1?, result.done) {
            (Purpose::Query(view, reply), JobOutput::Answers(answers)) => {
                reply(answers.map(|answers| (view.meta().applied, answers)).map_err(QueryError::Failed));
            }
            (Purpose::Snapshot(view), JobOutput::Saved(Ok(state))) => {
                return Some(SnapshotReader::new(view).attach(state));
            }
            (_, JobOutput::Saved(Err(error))) => {
                tracing::warn!(shard = %result.shard, error, "a snapshot could not be made and will be retried");
            }
            _ => unreachable!("a job returns what it was started for"),
        }
        None
    }

    /// Gives up the jobs that hang.
    pub(crate) fn tick(&mut self) {
        for (watchdog, purpose) in &mut self.0 {
            watchdog.tick();
            if let Some(Purpose::Query(_, reply)) = purpose.take_if(|_| watchdog.call_ticks >= CALL_TICKS_MAX)
            {
                reply(Err(QueryError::Failed(too_long().what)));
            }
        }
    }

    /// Gives up all jobs.
    pub(crate) fn refuse(&mut self, why: RefusalReason) {
        for (_, purpose) in &mut self.0 {
            if let Some(Purpose::Query(_, reply)) = purpose.take() {
                reply(Err(QueryError::Refused(why)));
            }
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= READERS_MAX
    }

    pub(crate) fn is_saving(&self) -> bool {
        self.0.iter().any(|(_, purpose)| matches!(purpose, Some(Purpose::Snapshot(_))))
    }

    /// Returns whether somebody waits for a job.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.iter().any(|(_, purpose)| purpose.is_some())
    }
}

/// Returns a job that runs `query` on the rows as they are now.
fn stream(
    rows: &mut ShardStore,
    query: StreamQuery,
    sink: Arc<dyn StreamSink>,
) -> Result<MachineJob, ReplicaFault> {
    let view = Arc::new(rows.view()?);
    let borrowed = BorrowedView(Arc::downgrade(&view));
    sink.begin(view);
    Ok(MachineJob::new(rows.id(), &Arc::default(), move |_| {
        sink.end(catch(|| query(&CopiedRows(&borrowed), &mut |item| sink.send(item))));
        JobOutput::Nothing
    }))
}

/// A view that the driver can take away.
struct BorrowedView(Weak<ReadView>);

impl RowReader for BorrowedView {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        let view = self.0.upgrade().ok_or_else(too_long)?;
        Ok(MachineRows(&*view).get(key)?.map(|value| Cow::Owned(value.into_owned())))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        MachineRows(&*self.0.upgrade().ok_or_else(too_long)?).scan(from, to, visit)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        MachineRows(&*self.0.upgrade().ok_or_else(too_long)?).get_many(keys, found)
    }
}

fn too_long() -> ReplicaFault {
    ReplicaFault {
        kind: ErrorKind::Overloaded,
        what: "the query took more than a minute; ask for less at a time".into(),
    }
}
