//! Pages of the table `kv`: the pairs of the key-value store at its newest revision, in the order of their keys.

use z4_host::MachineRows;
use z4_kv::{KeyRange, KvResponse, RangeQuery, ResponseBody};
use z4_tasks::ReplicaFault;

use super::cells::Builder;
use super::view::{ShardView, unknown};
use crate::pb::{Keys, Page, Position, ReadRequest};
use crate::visibility;

const ROWS_MAX: u32 = 1_024;
/// The store limits a read by pairs and not by bytes. A value can have megabytes, so we read only a few at a time.
const VALUES_AT_ONCE: i64 = 16;
const KEYS_AT_ONCE: i64 = 256;

pub(super) fn page(view: &ShardView, request: &ReadRequest, keys: &Keys) -> Result<Page, ReplicaFault> {
    let mut page = Builder::new(&request.columns);
    let keys_only = !page.wants("value");
    let mut limit = if keys_only { KEYS_AT_ONCE } else { VALUES_AT_ONCE };
    // No key is empty. Starting at a zero byte also rules out the two ends that have a special meaning in etcd.
    let mut from = request.position.as_ref().map_or(&keys.from, |at| &at.within).clone().max(vec![0]);
    for (start, end) in visibility::names(std::slice::from_ref(keys)).intersection(&request.shown()).ranges()
    {
        from = from.max(start.clone());
        // For etcd, the end of a range that has none is a zero byte.
        let to = end.clone().unwrap_or(vec![0]);
        while end.is_none() || from < to {
            let range = RangeQuery {
                range: KeyRange::new(from.clone(), to.clone()),
                limit,
                keys_only,
                ..RangeQuery::default()
            };
            let answer = z4_kv::range(&MachineRows(&view.view), &range)
                .map_err(|fault| ReplicaFault { kind: fault.kind, what: fault.what })?;
            if answer == Err(z4_kv::Error::AnswerTooLarge) && limit > 1 {
                limit /= 2;
                continue;
            }
            let Ok(KvResponse { body: ResponseBody::Range { pairs, more, .. }, .. }) = answer else {
                return Err(unknown());
            };
            for pair in pairs {
                page.row(&[
                    ("key", &&pair.key[..]),
                    ("value", &&pair.value[..]),
                    ("create_revision", &pair.created.0),
                    ("mod_revision", &pair.modified.0),
                    ("version", &pair.version),
                    ("lease", &i64::from(pair.lease)),
                ]);
                from = [&pair.key[..], &[0]].concat();
                if page.is_full(request.limit.min(ROWS_MAX)) {
                    return Ok(page.finish(Some(Position { within: from, ..Position::default() })));
                }
            }
            if !more {
                break;
            }
        }
    }
    Ok(page.finish(None))
}
