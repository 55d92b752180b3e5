//! The values of the rows that remember the answers to requests. If a request is repeated, it gets the same answer.

use z4_types::TaskId;

use crate::clock::Elapsed;
use crate::codec::{ByteReader, MalformedBytes, put_len, put_u32, put_u64, put_u128};

const VERSION: u8 = 1;
const RUN: u8 = 1;
const LIST: u8 = 2;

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
