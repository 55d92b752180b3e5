//! Questions that wait until a state machine on another thread can answer them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use z4_store::ReadView;
use z4_types::{Index, ReplicaFault};

use crate::machine::RefusalReason;

/// How many bytes of proposals can wait for one machine on another thread, and how many of questions. All shards share
/// the host's memory for requests, and a slow one must leave most of it to the others.
pub(super) const WAITING_BYTES_MAX: usize = 8 << 20;
/// The memory that a waiting call takes besides its bytes.
pub(super) const CALL_OVERHEAD: usize = 512;

/// Takes the answers to some questions, and the index of the state that they show. It is called once, on the driver's
/// thread, so it must not block.
pub type QueryCallback = Box<dyn FnOnce(Result<(Index, Vec<Bytes>), QueryError>) + Send>;

/// Takes the items of a query that answers with a stream (ADR-0047).
pub trait StreamSink: Send + Sync {
    /// Takes the rows that the query reads; dropping them takes them away from it. This is called on the driver's
    /// thread before the caller is answered, unless the machine has no stream for the question.
    fn begin(&self, view: Arc<ReadView>);

    /// Takes the next item, on the thread of the query. It may block.
    ///
    /// # Errors
    /// If the query should end.
    fn send(&self, item: Bytes) -> Result<(), ReplicaFault>;

    /// Notes that the query has returned, or why it has failed.
    fn end(&self, result: Result<(), String>);
}

/// What one caller asks.
pub(crate) enum QueryRequest {
    /// Some questions, and what tells whether the caller still waits.
    Questions(Vec<Bytes>, Option<Weak<()>>),
    Stream(Bytes, Arc<dyn StreamSink>),
}

impl QueryRequest {
    pub(crate) fn caller(&self) -> Option<Weak<()>> {
        match self {
            Self::Questions(_, caller) => caller.clone(),
            Self::Stream(..) => None,
        }
    }
}

/// Why questions have no answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryError {
    /// The machine was not asked, for this reason.
    Refused(RefusalReason),
    /// The machine panicked, failed or hung on one of the questions. Other replicas would probably do the same.
    Failed(String),
}

/// The calls with questions that the machine has not seen yet.
#[derive(Default)]
pub(crate) struct PendingQueries {
    calls: Vec<(QueryRequest, QueryCallback)>,
    bytes: usize,
}

impl PendingQueries {
    /// Adds a call, or refuses it if too many are waiting.
    pub(crate) fn push(&mut self, asked: QueryRequest, reply: QueryCallback) {
        if self.bytes >= WAITING_BYTES_MAX {
            return reply(Err(QueryError::Refused(RefusalReason::Overloaded)));
        }
        let questions = match &asked {
            QueryRequest::Questions(questions, _) => questions.as_slice(),
            QueryRequest::Stream(question, _) => std::slice::from_ref(question),
        };
        self.bytes +=
            CALL_OVERHEAD + questions.iter().map(|each| each.len() + size_of::<Bytes>()).sum::<usize>();
        self.calls.push((asked, reply));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<(QueryRequest, QueryCallback)> {
        std::mem::take(self).calls
    }

    pub(crate) fn refuse(&mut self, why: RefusalReason) {
        self.take().into_iter().for_each(|(_, reply)| reply(Err(QueryError::Refused(why))));
    }
}
