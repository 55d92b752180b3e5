//! `host tag` and `host grace`: without a new value they show the current one, otherwise they change it.

use std::time::Duration;

use serde_json::json;

use super::host_list::member;
use crate::args::Wait;
use crate::failure::Failure;
use crate::session::Session;
use crate::time::format_exact;
use crate::{output, shards};

pub(super) async fn tag(
    z4: &Session,
    host: &str,
    set: Vec<(String, String)>,
    remove: Vec<String>,
    wait: Wait,
) -> Result<(), Failure> {
    let tags = if set.is_empty() && remove.is_empty() {
        member(z4, host).await?.tags
    } else {
        let tags = z4.client.tag_host(host, set.into_iter().collect(), remove).await?;
        shards::settle_all(z4, None, wait).await?;
        tags
    };
    match &tags {
        _ if z4.is_json() => output::json(&json!({ "id": host, "tags": tags })),
        tags if tags.is_empty() => output::line(format_args!("{host} has no tags")),
        tags => output::line(format_args!("{host} has the tags {}", shards::tags(tags))),
    }
}

pub(super) async fn grace(z4: &Session, new: Option<Duration>) -> Result<(), Failure> {
    let grace = match new {
        Some(grace) => z4.client.set_grace(grace).await.map(|()| grace)?,
        None => {
            z4.client.cluster_info().await?.grace.and_then(|grace| grace.try_into().ok()).unwrap_or_default()
        }
    };
    if z4.is_json() {
        return output::json(&json!({ "grace_seconds": grace.as_secs_f64() }));
    }
    output::line(format_args!("the replicas of a missing host are replaced after {}", format_exact(grace)))
}
