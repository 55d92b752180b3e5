//! `kv watch`: prints each change of some keys on a line, with its revision.
//!
//! # Not here
//! - Continuing on another host: [`z4_client::KeyWatch`].

use z4_proto::etcd::event::EventType;
use z4_proto::etcd::{Event, WatchCreateRequest};

use crate::args::KvWatch;
use crate::failure::Failure;
use crate::key_values::{self, prefix_range};
use crate::output::{self, payload};
use crate::session::Session;

pub(super) async fn run(z4: &Session, watch: KvWatch) -> Result<(), Failure> {
    let key = watch.key.into_bytes();
    let (start, end) = if watch.prefix { prefix_range(&key) } else { (key, Vec::new()) };
    let request = WatchCreateRequest {
        key: start.into(),
        range_end: end.into(),
        start_revision: watch.revision.unwrap_or(0),
        ..Default::default()
    };
    let (mut changes, mut shown) = (z4.client.kv_watch(request).await?, 0);
    loop {
        for event in changes.next().await? {
            print(z4, event)?;
            shown += 1;
            if Some(shown) == watch.count {
                return Ok(());
            }
        }
    }
}

fn print(z4: &Session, event: Event) -> Result<(), Failure> {
    let is_set = event.r#type() == EventType::Put;
    let (verb, pair) = (if is_set { "set" } else { "delete" }, event.kv.unwrap_or_default());
    if z4.is_json() {
        let mut json = key_values::json(&pair, is_set);
        json["event"] = verb.into();
        return output::json(&json);
    }
    let value = if is_set { format!("  {}", payload(&pair.value)) } else { String::new() };
    output::line(format_args!("{}  {verb:6}  {}{value}", pair.mod_revision, payload(&pair.key)))
}
