//! `scan`: lists keys of the key-value store with their values.
//!
//! The list is read in pages, all at the revision of the first one, so it shows one state of the store. Each page is
//! printed before the next is read, so a list of any length takes little memory. For the same reason it is not a table,
//! which would have to know its longest key: each line has a key, a tab and the value.

use std::io::IsTerminal as _;

use z4_proto::etcd::{KeyValue, RangeRequest};
use z4_proto::reason;

use crate::args::KvScan;
use crate::failure::Failure;
use crate::key_values::{self, UNBOUNDED, prefix_range};
use crate::output::{self, payload};
use crate::session::{Session, tell_of_more};

/// The first page has few keys, because we do not know yet how large the values are.
const FIRST_PAGE_KEYS: u64 = 4;
/// The size that a page should have. It decides how many keys we ask for next.
const PAGE_BYTES: usize = 1 << 20;
/// The most keys in a page. More would not be faster.
const PAGE_KEYS_MAX: u64 = 2_000;

pub(super) async fn run(z4: &Session, scan: KvScan) -> Result<(), Failure> {
    let bound = |key: Option<String>| {
        key.filter(|key| !key.is_empty()).map_or(UNBOUNDED.to_vec(), String::into_bytes)
    };
    let (start, end) = match scan.prefix {
        Some(prefix) => prefix_range(prefix.as_bytes()),
        None => (bound(scan.from), bound(scan.to)),
    };
    let mut request = RangeRequest {
        key: start.into(),
        range_end: end.into(),
        keys_only: scan.keys_only,
        serializable: scan.read.stale,
        revision: scan.read.revision.unwrap_or(0),
        ..Default::default()
    };
    let limit = z4.limit(scan.limit.or((!std::io::stdout().is_terminal()).then_some(0)));
    let (mut shown, mut page_keys) = (0, FIRST_PAGE_KEYS);
    while shown < limit {
        request.limit = page_keys.min(limit - shown).cast_signed();
        let page = match z4.client.kv_range(request.clone()).await {
            Err(error) if error.reason() == reason::BATCH_TOO_LARGE && page_keys > 1 => {
                page_keys = 1;
                continue;
            }
            page => page?,
        };
        let Some(last) = page.kvs.last() else { return Ok(()) };
        let lines: Vec<String> = page.kvs.iter().map(|pair| line(z4, pair, !scan.keys_only)).collect();
        output::lines(&lines.join("\n"))?;
        if !page.more {
            return Ok(());
        }
        shown += page.kvs.len() as u64;
        request.key = [&last.key[..], &[0]].concat().into();
        if request.revision == 0 {
            request.revision = key_values::revision(page.header);
        }
        let largest = page.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).fold(1, usize::max);
        page_keys = ((PAGE_BYTES / largest) as u64).clamp(1, PAGE_KEYS_MAX.min(2 * page_keys));
    }
    tell_of_more(shown, "key");
    Ok(())
}

fn line(z4: &Session, pair: &KeyValue, with_value: bool) -> String {
    if z4.is_json() {
        return key_values::json(pair, with_value).to_string();
    }
    let mut cells = vec![payload(&pair.key)];
    cells.extend(z4.is_wide().then(|| pair.mod_revision.to_string()));
    cells.extend(with_value.then(|| payload(&pair.value)));
    cells.join("\t")
}
