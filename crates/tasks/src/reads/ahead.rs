//! Names the rows that the next deliveries will read, so that they can be loaded from the disk before.
//!
//! Bodies are stored in the order of creation. Tasks that come due together were created at any time, so each of their
//! bodies is in another place on the disk.

use std::ops::Range;

use z4_types::{Millis, QueueName, TaskId};

use super::queue_number;
use crate::codec::MalformedBytes;
use crate::rows::{QueueRecord, key};
use crate::{ReplicaFault, RowReader};

/// Returns the keys of the bodies of up to `limit` waiting tasks whose next try is within `times`.
///
/// # Errors
/// If storage fails.
pub fn bodies_coming_due(
    store: &dyn RowReader,
    queue: &QueueName,
    times: Range<Millis>,
    limit: usize,
) -> Result<Vec<[u8; 17]>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(Vec::new()) };
    let Some(record) = store.get(&key::queue(number))? else { return Ok(Vec::new()) };
    let (mut bodies, none) = (Vec::new(), TaskId(0));
    let mut add = |row: Result<(Millis, TaskId), MalformedBytes>| {
        // The delivery will report a malformed row.
        bodies.extend(row.ok().filter(|_| bodies.len() < limit).map(|(_, id)| key::body(id)));
        bodies.len() < limit
    };
    for (priority, _) in QueueRecord::read(&record)?.lines.iter() {
        let [from, to] = [times.start, times.end].map(|at| key::schedule(number, *priority, at, none));
        store.scan(&from, Some(&to), &mut |key, _| add(key::read_schedule(key)))?;
    }
    let [from, to] = [times.start, times.end].map(|at| key::timed(number, at, none));
    store.scan(&from, Some(&to), &mut |key, _| add(key::read_timed(key)))?;
    Ok(bodies)
}
