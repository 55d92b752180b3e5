//! The pages, by name. They only read.

mod alerts;
mod attempts;
mod attention;
mod audit;
mod batches;
mod cluster;
mod events;
mod failures;
mod forecast;
mod history;
mod kv;
mod overview;
mod queue;
mod queue_tabs;
mod queues;
mod schedules;
mod search;
mod settings;
mod sql;
mod task;
mod tasks;
mod timeline;
mod types;
mod users;
mod workers;
mod workflows;

use z4_types::{ErrorKind, Failure, reason};

use crate::frame::PageResponse;
use crate::request::PageRequest;
pub(crate) use tasks::badge as state_badge;

/// Returns the page that `visit` asks for.
pub(crate) async fn show(visit: &PageRequest) -> Result<PageResponse, Failure> {
    // Without the boxes, each request would have room for the largest of these futures on its stack.
    let page = match visit.link.page.as_str() {
        "" | "login" | "logout" => Box::pin(overview::page(visit)).await,
        "alerts" => Box::pin(alerts::page(visit)).await,
        "queues" => Box::pin(queues::page(visit)).await,
        "queue" => Box::pin(queue::page(visit)).await,
        "failures" => Box::pin(failures::page(visit)).await,
        "batches" => Box::pin(batches::list(visit)).await,
        "batch" => Box::pin(batches::one(visit)).await,
        "groups" => Box::pin(queue_tabs::groups(visit)).await,
        "consumers" => Box::pin(queue_tabs::consumers(visit)).await,
        "settings" => Box::pin(settings::page(visit)).await,
        "search" => return Box::pin(search::answer(visit)).await,
        "tasks" => return Box::pin(tasks::answer(visit)).await,
        "task" => Box::pin(task::page(visit)).await,
        "types" => Box::pin(types::list(visit)).await,
        "type" => Box::pin(types::one(visit)).await,
        "workers" => Box::pin(workers::page(visit)).await,
        "events" => Box::pin(events::page(visit)).await,
        "users" => Box::pin(users::list(visit)).await,
        "user" => Box::pin(users::one(visit)).await,
        "schedules" => Box::pin(schedules::list(visit)).await,
        "schedule" => Box::pin(schedules::one(visit)).await,
        "keys" => Box::pin(kv::list(visit)).await,
        "key" => Box::pin(kv::one(visit)).await,
        "sql" => Box::pin(sql::page(visit)).await,
        "cluster" => Box::pin(cluster::page(visit)).await,
        "audit" => Box::pin(audit::page(visit)).await,
        _ => {
            let what =
                "there is no such page; besides the dashboard, this port has /metrics, /healthz and /readyz";
            Err(Failure::new(ErrorKind::NotFound, reason::UNSUPPORTED, what))
        }
    };
    page.map(PageResponse::from)
}
