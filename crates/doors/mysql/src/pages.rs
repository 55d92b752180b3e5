//! Reads one page of a table from the view of a shard.
//!
//! The same code serves statements on this host and on others, so both get the same answers. It keeps nothing between
//! two pages: each page says where the next one begins. A page takes a few milliseconds at most, and a statement can be
//! stopped after each.

mod cells;
mod kv;
mod queues;
mod tasks;
mod view;

use z4_proto::reason;
use z4_sql::{METADATA_PAIRS_MAX, Table};
use z4_tasks::ReplicaFault;
use z4_types::{ErrorKind, Failure, QueueName};

use crate::pb::read_request::Rows;
use crate::pb::{Page, ReadRequest};
pub(crate) use cells::{Builder, size, task_id, value};
pub(crate) use view::ShardView;
use view::unknown;

pub(crate) fn read(view: &ShardView, request: &ReadRequest) -> Result<Page, Failure> {
    page(view, request).map_err(|fault| Failure::new(fault.kind, reason::SQL_ERROR, fault.what))
}

/// The request can come from a host with another version, so nothing in it is taken for granted.
fn page(view: &ShardView, request: &ReadRequest) -> Result<Page, ReplicaFault> {
    let table = Table::ALL.into_iter().find(|table| table.name() == request.table).ok_or_else(unknown)?;
    let places: Vec<_> = request.columns.iter().map(|name| table.column(name)).collect();
    if places.contains(&None)
        || !places.is_sorted_by(|a, b| a < b)
        || request.metadata.len() > METADATA_PAIRS_MAX
    {
        return Err(unknown());
    }
    let queue = request.queue.as_deref().map(QueueName::new).transpose();
    let queue = queue.map_err(|error| ReplicaFault { kind: ErrorKind::Invalid, what: error.to_string() })?;
    match (table, &request.rows, queue) {
        (_, _, Some(queue)) if !request.shows(&queue) => Ok(Page::default()),
        (Table::Tasks, Some(Rows::Times(times)), Some(queue)) => tasks::between(view, request, &queue, times),
        (Table::Tasks, Some(Rows::TaskKey(key)), Some(queue)) => {
            tasks::one(view, request, z4_tasks::by_key(&view.rows(), &queue, key)?)
        }
        (Table::Tasks, Some(Rows::TaskId(id)), None) => {
            tasks::one(view, request, z4_tasks::get(&view.rows(), id.parse().map_err(|_| unknown())?)?)
        }
        (Table::Kv, Some(Rows::Keys(range)), None) => kv::page(view, request, range),
        (_, None, queue) => queues::page(view, request, table, queue),
        _ => Err(unknown()),
    }
}
