//! The values of the rows that remember the answers to requests. If a request is repeated, it gets the same answer.

use z4_types::{RequestId, TaskId};

use super::key::{self, RequestScope};
use crate::clock::Elapsed;
use crate::codec::{ByteReader, MalformedBytes, put_len, put_u32, put_u64, put_u128};

const VERSION: u8 = 1;
const RUN: u8 = 1;
const LIST: u8 = 2;
/// The length of the answer for a single task, which has neither a version nor a kind. No other answer has this length.
const SINGLE_BYTES: usize = 22;

/// The stored answer to a request that has created tasks: their ids, in the order of the request. If the request is
/// repeated, it gets the same answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RememberedResponse {
    /// When the state machine handled the request.
    pub(crate) at: Elapsed,
    pub(crate) ids: Vec<TaskId>,
}

/// Appends the stored answer to a request that has created `count` tasks with consecutive ids. This is the usual
/// case, and takes 33 bytes.
pub(crate) fn write_run(at: Elapsed, first: TaskId, count: u32, out: &mut Vec<u8>) {
    out.push(VERSION);
    put_u64(out, at.0);
    out.push(RUN);
    put_u128(out, first.0);
    put_u32(out, count);
}

/// Returns the stored answer to a request that has created one task. It is so short that storage needs no allocation
/// for it. Needs cluster version 3.
pub(crate) fn single_answer(at: Elapsed, id: TaskId) -> Option<[u8; SINGLE_BYTES]> {
    let mut value = [0; SINGLE_BYTES];
    value[..16].copy_from_slice(&id.0.to_le_bytes());
    value[16..].copy_from_slice(&at.0.to_le_bytes()[..6]);
    (at.0 >> 48 == 0).then_some(value)
}

/// Appends the stored answer to a request whose tasks do not have consecutive ids, because some of them existed
/// already.
pub(crate) fn write_list(at: Elapsed, ids: impl ExactSizeIterator<Item = TaskId>, out: &mut Vec<u8>) {
    out.push(VERSION);
    put_u64(out, at.0);
    out.push(LIST);
    put_len(out, ids.len());
    ids.for_each(|id| put_u128(out, id.0));
}

impl RememberedResponse {
    pub(crate) fn read(value: &[u8]) -> Result<Self, MalformedBytes> {
        let mut reader = ByteReader::new(value);
        if value.len() == SINGLE_BYTES {
            let id = TaskId(reader.u128("id")?);
            let mut at = [0; 8];
            at[..6].copy_from_slice(reader.rest());
            return Ok(Self { at: Elapsed(u64::from_le_bytes(at)), ids: vec![id] });
        }

        if reader.u8("request version")? != VERSION {
            return Err(MalformedBytes("unknown request version"));
        }
        let at = Elapsed(reader.u64("request time")?);
        let ids = match reader.u8("request kind")? {
            RUN => {
                let first = reader.u128("first id")?;
                let count = reader.u32("id count")?;
                (0..u128::from(count)).map(|offset| TaskId(first.wrapping_add(offset))).collect()
            }
            LIST => {
                let count = reader.u32("id count")?;
                if count as usize > reader.rest().len() / 16 {
                    return Err(MalformedBytes("id count exceeds its bytes"));
                }
                (0..count).map(|_| reader.u128("id").map(TaskId)).collect::<Result<_, _>>()?
            }
            _ => return Err(MalformedBytes("unknown request kind")),
        };
        reader.end("trailing bytes in a request row")?;
        Ok(Self { at, ids })
    }
}

/// A row of the index that sorts remembered requests by age: some requests that were answered at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestsByAge {
    pub(crate) at: Elapsed,
    pub(crate) scope: RequestScope,
    /// The largest id, which is in the key. So a scan from any of the others meets this row.
    pub(crate) last: RequestId,
    /// The other ids, ascending. Empty before cluster version 3.
    pub(crate) others: Vec<RequestId>,
}

impl RequestsByAge {
    pub(crate) fn requests(&self) -> impl Iterator<Item = RequestId> {
        self.others.iter().copied().chain([self.last])
    }

    /// Appends the stored value of a row with these `others`.
    pub(crate) fn write(others: &[RequestId], out: &mut Vec<u8>) {
        for request in others {
            put_u128(out, request.0);
        }
    }

    pub(crate) fn read(key: &[u8], value: &[u8]) -> Result<Self, MalformedBytes> {
        let (at, last, scope) = key::read_eviction(key)?;
        let (others, []) = value.as_chunks() else {
            return Err(MalformedBytes("invalid length of a row of requests"));
        };
        let others = others.iter().map(|id| RequestId(u128::from_le_bytes(*id))).collect();
        Ok(Self { at, scope, last, others })
    }
}
