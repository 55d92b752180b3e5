//! Answers short ranges at once.
//!
//! A range can have millions of keys, so ranges are read on another thread, from a view of the rows. But most are
//! short, and for them the view and the change of threads cost more than reading. A request does not tell which kind it
//! is. So we start to read, and give up when the range turns out to be long. The rows go directly into the encoded
//! answer.
//!
//! # Not here
//! - Old revisions, sorting, filters, and pages that need a count of the rest: `range`.

use bytes::Bytes;
use z4_machine::{ReplicaFault, RowReader};

use crate::codec::{Encoder, encode_whole_range};
use crate::event::numbers;
use crate::range::visit;
use crate::request::RangeQuery;
use crate::rows::{Meta, Value};

/// The most keys and bytes of a short range. Reading them takes less time than a transaction of the usual size limit.
const KEYS_MAX: u64 = if cfg!(test) { 4 } else { 128 };
pub(crate) const BYTES_MAX: usize = 64 << 10;

/// Returns the encoded answer, if the request is for all current pairs of a short range.
pub(crate) fn read(
    rows: &dyn RowReader,
    meta: &Meta,
    request: &RangeQuery,
) -> Result<Option<Bytes>, ReplicaFault> {
    let RangeQuery { ref range, limit, keys_only, .. } = *request;
    if *request != (RangeQuery { range: range.clone(), limit, keys_only, ..RangeQuery::default() })
        || range.check().is_err()
    {
        return Ok(None);
    }
    let max = if limit > 0 { limit.cast_unsigned().min(KEYS_MAX) } else { KEYS_MAX };
    let (mut pairs, mut count, mut is_short) = (Encoder::default(), 0, true);
    visit(rows, range, None, &mut |key, version| {
        match version.value {
            Value::Here(value) if count < max && pairs.0.len() + key.len() + value.len() <= BYTES_MAX => {
                pairs.bytes(key);
                pairs.version(if keys_only { &[] } else { value }, numbers(version));
                count += 1;
            }
            _ => is_short = false,
        }
        Ok(is_short)
    })?;
    Ok(is_short.then(|| encode_whole_range(meta.revision, count, &pairs.0)))
}
