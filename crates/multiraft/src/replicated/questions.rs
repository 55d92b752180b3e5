//! Questions that wait until a state machine on another thread can answer them.

use bytes::Bytes;
use z4_types::Index;

use crate::machine::Refused;

/// How many bytes of proposals can wait for one machine on another thread, and how many of questions. All shards share
/// the host's memory for requests, and a slow one must leave most of it to the others.
pub(super) const WAITING_BYTES_MAX: usize = 8 << 20;
/// The memory that a waiting call takes besides its bytes.
pub(super) const CALL_OVERHEAD: usize = 512;

/// Takes the answers to some questions, and the index of the state that they show. It is called once, on the driver's
/// thread, so it must not block.
pub type Answers = Box<dyn FnOnce(Result<(Index, Vec<Bytes>), Unasked>) + Send>;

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
    calls: Vec<(Vec<Bytes>, Answers)>,
    bytes: usize,
}

impl Questions {
    /// Adds a call, or refuses it if too many are waiting.
    pub(crate) fn push(&mut self, questions: Vec<Bytes>, reply: Answers) {
        if self.bytes >= WAITING_BYTES_MAX {
            return reply(Err(Unasked::Refused(Refused::Overloaded)));
        }
        self.bytes +=
            CALL_OVERHEAD + questions.iter().map(|each| each.len() + size_of::<Bytes>()).sum::<usize>();
        self.calls.push((questions, reply));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<(Vec<Bytes>, Answers)> {
        std::mem::take(self).calls
    }

    pub(crate) fn refuse(&mut self, why: Refused) {
        self.take().into_iter().for_each(|(_, reply)| reply(Err(Unasked::Refused(why))));
    }
}
