//! `__complete WORDS`: prints suggestions for the next word of a command line, for the scripts of `completions`.
//!
//! Each line has a word, a tab, and a description. Nobody wants to wait after pressing the
//! tab key, so a server that does not answer quickly, or refuses us, contributes no names.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::access::role_text;
use crate::args;
use crate::complete::{Request, Suggestions};
use crate::connection::Connection;
use crate::contexts::Contexts;
use crate::failure::Failure;
use crate::output;

/// How long the server has to answer a request for completions. If it took longer, the shell would seem to hang.
const TIMEOUT: Duration = Duration::from_millis(700);
/// How many names are offered as completions at most.
const NAMES_MAX: u32 = 1_000;

/// Answers a shell's request for completions.
pub(crate) async fn complete(request: Request) -> Result<(), Failure> {
    let offered = match request.offer(&args::command()) {
        Suggestions::Words(words) => words,
        Suggestions::Names { of, queue } => {
            let found = tokio::time::timeout(TIMEOUT, names(&request, &of, queue.as_deref())).await;
            found.ok().and_then(Result::ok).unwrap_or_default()
        }
    };
    let fitting = offered.iter().filter_map(|(word, about)| Some((request.insertion(word)?, about)));
    let lines: Vec<String> = fitting.map(|(word, about)| format!("{word}\t{about}")).collect();
    if lines.is_empty() { Ok(()) } else { output::lines(&lines.join("\n")) }
}

async fn names(request: &Request, of: &str, queue: Option<&str>) -> Result<Vec<(String, String)>, Failure> {
    match of {
        "CONTEXT" => {
            return Ok(Contexts::read()?
                .all
                .into_iter()
                .map(|(name, it)| (name, it.url.addresses.join(",")))
                .collect());
        }
        "FILE" => return Ok(Vec::new()),
        _ => {}
    }
    let client =
        Connection::chosen(&request.connection())?.builder()?.timeout(TIMEOUT).fail_fast(true).build()?;
    let queue = queue.unwrap_or_default();
    Ok(match of {
        "QUEUE" => {
            let page = client.list_queues_with_prefix(request.begun(), NAMES_MAX, "").await?;
            let about = |waiting| format!("{} waiting", output::things(waiting, "task"));
            page.items.into_iter().map(|queue| (queue.name, about(queue.waiting))).collect()
        }
        "HOST" => {
            let info = client.cluster_info().await?;
            info.members.into_iter().map(|member| (member.id, member.service_address)).collect()
        }
        "SCHEDULE" => {
            let (page, _) = client.list_schedules(queue, None).await?;
            let cron = |status: &z4_client::ScheduleStatus| {
                status.schedule.as_ref().map(|schedule| schedule.cron.clone()).unwrap_or_default()
            };
            page.into_iter().map(|status| (status.name.clone(), cron(&status))).collect()
        }
        "GROUP" => {
            let page = client.list_groups(queue, NAMES_MAX, "").await?;
            let about = |waiting| format!("{} waiting", output::things(waiting, "task"));
            page.items.into_iter().map(|group| (group.name, about(group.waiting))).collect()
        }
        "SHARD" => {
            let shards = client.list_shards().await?;
            shards.into_iter().map(|shard| (shard.name, format!("shard {}", shard.id))).collect()
        }
        "USER" => {
            let roles =
                |user: &z4_client::User| user.roles.iter().map(role_text).collect::<Vec<_>>().join(", ");
            client.list_users().await?.iter().map(|user| (user.name.clone(), roles(user))).collect()
        }
        "ROLE" => client
            .list_roles()
            .await?
            .iter()
            .map(|role| (role.name.clone(), super::role::allowed(role)))
            .collect(),
        "TOKEN_ID" => {
            // The first argument of the command is the user.
            let user = client.list_users().await?.into_iter().filter(|user| user.name == queue);
            user.flat_map(|user| user.tokens).map(|token| (token.id, String::new())).collect()
        }
        "KIND" => {
            let kinds = client.cluster_info().await?.members.into_iter().flat_map(|member| member.kinds);
            let kinds: BTreeSet<_> =
                kinds.chain(["tasks".to_owned()]).filter(|kind| kind != "registry").collect();
            kinds.into_iter().map(|kind| (kind, String::new())).collect()
        }
        _ => Vec::new(),
    })
}
