//! Encodes and decodes answers.

use bytes::Bytes;

use super::{DEPTH_MAX, Decoder, Encoder, MalformedBytes, NUMBERS_BYTES};
use crate::Error;
use crate::history::HistoryPage;
use crate::pair::{LeaseId, Revision};
use crate::request::RevisionOffset;
use crate::response::{KvResponse, ResponseBody, RevisionStatus};
use crate::unchanged_ranges::UnchangedRange;

const ERROR: u8 = 0;
const PUT: u8 = 1;
const DELETED: u8 = 2;
const RANGE: u8 = 3;
const TXN: u8 = 4;
const DONE: u8 = 5;
const LEASE: u8 = 6;
const LEASE_STATE: u8 = 7;
const LEASES: u8 = 8;
const STATUS: u8 = 9;
const HISTORY: u8 = 10;
const HASH: u8 = 11;
const HISTORY_PART: u8 = 12;

/// Encodes an answer.
#[must_use]
pub fn encode_answer(answer: &Result<KvResponse, Error>) -> Bytes {
    let mut out = Encoder::default();
    match answer {
        Err(error) => {
            out.byte(ERROR);
            out.byte(error.number());
        }
        Ok(answer) => out.answer(answer),
    }
    out.0.into()
}

/// Encodes the answer to a range from all its pairs, which are already encoded.
pub(crate) fn encode_whole_range(revision: Revision, count: u64, pairs: &[u8]) -> Bytes {
    let mut out = Encoder(Vec::with_capacity(pairs.len() + NUMBERS_BYTES));
    out.byte(RANGE);
    out.number(revision.0);
    out.number(count);
    out.0.extend_from_slice(pairs);
    out.byte(u8::from(false));
    out.number(count);
    out.0.into()
}

/// Decodes an answer.
///
/// # Errors
/// If the bytes cannot be decoded.
pub fn decode_answer(bytes: &Bytes) -> Result<Result<KvResponse, Error>, MalformedBytes> {
    let mut reader = Decoder::new(bytes, "answer");
    if bytes.first() == Some(&ERROR) {
        reader.byte()?;
        let error = Error::from_number(reader.byte()?).ok_or_else(|| reader.malformed())?;
        reader.end()?;
        return Ok(Err(error));
    }
    let answer = reader.answer(0)?;
    reader.end()?;
    Ok(Ok(answer))
}

impl Encoder {
    fn answer(&mut self, answer: &KvResponse) {
        let kind = match &answer.body {
            ResponseBody::Put { .. } => PUT,
            ResponseBody::Deleted { .. } => DELETED,
            ResponseBody::Range { .. } => RANGE,
            ResponseBody::Txn { .. } => TXN,
            ResponseBody::Done => DONE,
            ResponseBody::Lease { .. } => LEASE,
            ResponseBody::LeaseState { .. } => LEASE_STATE,
            ResponseBody::Leases(_) => LEASES,
            ResponseBody::Status(_) => STATUS,
            ResponseBody::History(_) => HISTORY,
            ResponseBody::HistoryPart { .. } => HISTORY_PART,
            ResponseBody::Hash { .. } => HASH,
        };
        self.byte(kind);
        self.number(answer.revision.0);
        match &answer.body {
            ResponseBody::Put { previous } => self.list(previous.as_slice(), Self::pair),
            ResponseBody::Deleted { count, previous } => {
                self.number(*count);
                self.list(previous, Self::pair);
            }
            ResponseBody::Range { pairs, more, count } => {
                self.0.reserve(
                    pairs.iter().map(|pair| pair.key.len() + pair.value.len() + NUMBERS_BYTES).sum(),
                );
                self.list(pairs, Self::pair);
                self.byte(u8::from(*more));
                self.number(*count);
            }
            ResponseBody::Txn { succeeded, answers } => {
                self.byte(u8::from(*succeeded));
                self.list(answers, Self::answer);
            }
            ResponseBody::Done => {}
            ResponseBody::Lease { id, seconds } => {
                self.number(id.0);
                self.signed(*seconds);
            }
            ResponseBody::LeaseState { id, left_seconds, seconds, keys } => {
                self.number(id.0);
                self.signed(*left_seconds);
                self.signed(*seconds);
                self.list(keys, |out, key| out.bytes(key));
            }
            ResponseBody::Leases(ids) => self.list(ids, |out, id| out.number(id.0)),
            ResponseBody::Status(status) => {
                self.number(status.compacted.0);
                self.byte(u8::from(status.sweeping));
            }
            ResponseBody::History(page) => self.history_page(page),
            ResponseBody::HistoryPart { page, rest } => {
                self.history_page(page);
                rest.0.iter().for_each(|offset| self.number(*offset));
            }
            ResponseBody::Hash { hash, revision, compacted } => {
                self.number((*hash).into());
                self.number(revision.0);
                self.number(compacted.0);
            }
        }
    }

    fn history_page(&mut self, page: &HistoryPage) {
        self.number(page.oldest.0);
        self.number(page.next.0);
        self.list(&page.events, Self::events);
        self.list(&page.quiet, |out, quiet| {
            out.key_range(&quiet.range);
            out.number(quiet.since.0);
            out.list(quiet.written.as_slice(), Self::pair);
        });
    }
}

impl Decoder<'_> {
    fn answer(&mut self, depth: usize) -> Result<KvResponse, MalformedBytes> {
        let (kind, revision) = (self.byte()?, Revision(self.number()?));
        let body = match kind {
            PUT => ResponseBody::Put { previous: self.list(Self::pair)?.pop() },
            DELETED => ResponseBody::Deleted { count: self.number()?, previous: self.list(Self::pair)? },
            RANGE => {
                let pairs = self.list(Self::pair)?;
                ResponseBody::Range { pairs, more: self.byte()? != 0, count: self.number()? }
            }
            TXN if depth <= DEPTH_MAX => {
                let succeeded = self.byte()? != 0;
                ResponseBody::Txn { succeeded, answers: self.list(|reader| reader.answer(depth + 1))? }
            }
            DONE => ResponseBody::Done,
            LEASE => ResponseBody::Lease { id: LeaseId(self.number()?), seconds: self.signed()? },
            LEASE_STATE => ResponseBody::LeaseState {
                id: LeaseId(self.number()?),
                left_seconds: self.signed()?,
                seconds: self.signed()?,
                keys: self.list(Self::bytes)?,
            },
            LEASES => ResponseBody::Leases(self.list(|reader| reader.number().map(LeaseId))?),
            STATUS => ResponseBody::Status(RevisionStatus {
                revision,
                compacted: Revision(self.number()?),
                sweeping: self.byte()? != 0,
            }),
            HISTORY => ResponseBody::History(self.history_page(revision)?),
            HISTORY_PART => ResponseBody::HistoryPart {
                page: self.history_page(revision)?,
                rest: RevisionOffset([self.number()?, self.number()?]),
            },
            HASH => {
                let hash = u32::try_from(self.number()?).map_err(|_| self.malformed())?;
                ResponseBody::Hash {
                    hash,
                    revision: Revision(self.number()?),
                    compacted: Revision(self.number()?),
                }
            }
            _ => return Err(self.malformed()),
        };
        Ok(KvResponse { revision, body })
    }

    fn history_page(&mut self, revision: Revision) -> Result<HistoryPage, MalformedBytes> {
        let (oldest, next) = (Revision(self.number()?), Revision(self.number()?));
        let events = self.list(Self::events)?;
        let quiet = self.list(|input| {
            let (range, since) = (input.key_range()?, Revision(input.number()?));
            Ok(UnchangedRange { range, since, written: input.list(Self::pair)?.pop() })
        })?;
        Ok(HistoryPage { revision, oldest, events, next, quiet })
    }
}
