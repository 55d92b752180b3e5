//! Questions that wait until a state machine on another thread can answer them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use z4_store::View;
use z4_types::{Fault, Index};

use crate::machine::Refused;

/// How many bytes of proposals can wait for one machine on another thread, and how many of questions. All shards share
/// the host's memory for requests, and a slow one must leave most of it to the others.
pub(super) const WAITING_BYTES_MAX: usize = 8 << 20;
/// The memory that a waiting call takes besides its bytes.
pub(super) const CALL_OVERHEAD: usize = 512;

/// Takes the answers to some questions, and the index of the state that they show. It is called once, on the driver's
/// thread, so it must not block.
pub type Answers = Box<dyn FnOnce(Result<(Index, Vec<Bytes>), Unasked>) + Send>;

/// Takes the items of a query that answers with a stream (ADR-0047).
pub trait StreamSink: Send + Sync {
    /// Takes the rows that the query reads; dropping them takes them away from it. This is called on the driver's
    /// thread before the caller is answered, unless the machine has no stream for the question.
    fn begin(&self, view: Arc<View>);

    /// Takes the next item, on the thread of the query. It may block.
    ///
    /// # Errors
    /// If the query should end.
    fn send(&self, item: Bytes) -> Result<(), Fault>;

    /// Notes that the query has returned, or why it has failed.
    fn end(&self, result: Result<(), String>);
}

/// What one caller asks.
pub(crate) enum Asked {
    /// Some questions, and what tells whether the caller still waits.
    Questions(Vec<Bytes>, Option<Weak<()>>),
    Stream(Bytes, Arc<dyn StreamSink>),
}

impl Asked {
    pub(crate) fn caller(&self) -> Option<Weak<()>> {
        match self {
            Self::Questions(_, caller) => caller.clone(),
            Self::Stream(..) => None,
        }
    }
}

/// Why questions have no answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unasked {
    /// The machine was not asked, for this reason.
    Refused(Refused),
    /// The machine panicked, failed or hung on one of the questions. Other replicas would probably do the same.
    Failed(String),
}

/// The calls with questions that the machine has not seen yet.
#[derive(Default)]
pub(crate) struct Questions {
    calls: Vec<(Asked, Answers)>,
    bytes: usize,
}

impl Questions {
    /// Adds a call, or refuses it if too many are waiting.
    pub(crate) fn push(&mut self, asked: Asked, reply: Answers) {
        if self.bytes >= WAITING_BYTES_MAX {
            return reply(Err(Unasked::Refused(Refused::Overloaded)));
        }
        let questions = match &asked {
            Asked::Questions(questions, _) => questions.as_slice(),
            Asked::Stream(question, _) => std::slice::from_ref(question),
        };
        self.bytes +=
            CALL_OVERHEAD + questions.iter().map(|each| each.len() + size_of::<Bytes>()).sum::<usize>();
        self.calls.push((asked, reply));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<(Asked, Answers)> {
        std::mem::take(self).calls
    }

    pub(crate) fn refuse(&mut self, why: Refused) {
        self.take().into_iter().for_each(|(_, reply)| reply(Err(Unasked::Refused(why))));
    }
}
