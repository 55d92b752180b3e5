//! The rows of one statement: finds the shards that a scan needs, and reads them page by page.
//!
//! The first page of a scan is small, because the statement may want only a few rows. Each further page is twice as
//! large, up to a limit. Tables about the cluster itself need no shard: they come from this host's registry.
//!
//! # Caveats
//! - Different shards are read at different moments.

mod cluster;
mod consumers;
mod shards;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use z4_host::RouteDestination;

use z4_service::{KEY_STORE, Session};
use z4_sql::{
    DataSource, Result, RowBudget, RowCursor, ScanBounds, ScanOrder, ScanRequest, Table, Type, Value,
};
use z4_types::{BucketId, QueueName, ShardId, TaskId};

use crate::errno;
use crate::memory::{Memory, MemoryShare};
use crate::pages::{self, Builder};
use crate::pb::read_request::Rows as Which;
use crate::pb::{Keys, Page, Pair, ReadRequest, Times};
use crate::stop::StopSignal;
use crate::threads::offer_core;
use crate::visibility;
pub(crate) use shards::HostContext;
use shards::Shards;

/// The size of a scan's first page, if the statement has no smaller LIMIT.
const FIRST_ROWS: u64 = 256;
/// The same for a search by metadata, which passes over most rows quickly.
const FIRST_SEARCHED_ROWS: u64 = 1_024;

/// The cluster as one statement sees it.
pub(crate) struct Cluster {
    shards: Rc<Shards>,
    now_micros: i64,
}

impl Cluster {
    pub(crate) fn new(
        around: Arc<HostContext>,
        caller: Session,
        stop: Arc<StopSignal>,
        stale: bool,
        until: Instant,
    ) -> Self {
        let now_micros = around.service.handle().wall().0 as i64 * 1_000;
        Self { shards: Rc::new(Shards::new(around, caller, stop, stale, until)), now_micros }
    }

    /// Returns where and when the shards were read.
    pub(crate) fn freshness(&self) -> String {
        self.shards.freshness()
    }

    /// Returns the buckets, or the shard of the key-value store, that can have rows for a scan.
    fn destinations(&self, scan: &ScanRequest) -> Result<Vec<RouteDestination>> {
        if is_about_cluster(scan.table) {
            return Ok(Vec::new());
        }
        let registry = self.shards.around.service.handle().registry();
        if !self.shards.around.service.handle().is_joined() {
            return Err(errno::of_failure(z4_host::Error::NotJoined.into()));
        }
        let shard = match &scan.bounds {
            ScanBounds::All => return Ok(BucketId::all().map(RouteDestination::from).collect()),
            ScanBounds::Queue(queue)
            | ScanBounds::Times { queue, .. }
            | ScanBounds::TaskKey { queue, .. } => {
                QueueName::new(queue).ok().map(|queue| BucketId::of(&queue).into())
            }
            ScanBounds::Id(text) => {
                // An id in capitals can be parsed, but in SQL it is not equal to ours.
                let id = text.parse::<TaskId>().ok().filter(|id| id.to_string() == *text);
                id.map(|id| id.bucket().into())
            }
            ScanBounds::Keys { .. } => registry.shard_named(KEY_STORE).map(|shard| shard.id.into()),
        };
        Ok(shard.into_iter().collect())
    }
}

impl DataSource for Cluster {
    fn open(&self, scan: &ScanRequest) -> Result<Box<dyn RowCursor>> {
        let sight = visibility::of(&self.shards.caller, scan).map_err(errno::of_failure)?;
        let request = ReadRequest { sight, ..request(scan) };
        let around = &self.shards.around;

        let mut page = Builder::new(&request.columns);
        match scan.table {
            Table::Hosts => cluster::hosts(around.service.handle(), &mut page),
            Table::Shards => cluster::shards(around.service.handle(), &mut page),
            Table::Replicas => cluster::replicas(around.service.handle(), &mut page),
            Table::Consumers => {
                self.shards.wait(consumers::list(self.shards.call(), &scan.bounds, &mut page))?
            }
            Table::Processlist => around.processes.list(&self.shards.caller, &mut page),
            _ => {}
        }
        let page = page.finish(None);
        let place = |name: &str| request.columns.iter().position(|wanted| wanted == name);
        let columns = scan.table.columns().iter().map(|(name, ty)| Some((place(name)?, *ty))).collect();
        let (shards, mut unread) = (
            Rc::clone(&self.shards),
            if scan.table == Table::Consumers { Vec::new() } else { self.destinations(scan)? },
        );
        unread.reverse();
        let id_column = scan.table.column("id").filter(|_| scan.table == Table::Tasks);
        Ok(Box::new(Cursor {
            shards,
            unread,
            request,
            columns,
            page,
            _share: MemoryShare::default(),
            passed: 0,
            id_column,
            id: String::new(),
        }))
    }

    fn shards(&self, scan: &ScanRequest) -> String {
        if visibility::of(&self.shards.caller, scan).is_err() {
            return "not allowed".to_owned();
        }

        let handle = self.shards.around.service.handle();
        let (registry, own) = (handle.registry(), &handle.identity().host);
        let place = |shard: &ShardId| match handle.leader(*shard) {
            _ if self.shards.stale && registry.replica_on(*shard, own).is_some() => {
                format!("shard {shard} on {own}")
            }
            _ if self.shards.stale => format!("shard {shard} on any host"),
            Some(host) => format!("shard {shard} on {host}"),
            None => format!("shard {shard} without a leader"),
        };
        let shards: BTreeSet<ShardId> = self
            .destinations(scan)
            .unwrap_or_default()
            .iter()
            .filter_map(|to| to.shard(&registry).ok())
            .collect();
        let places: Vec<String> = shards.iter().map(place).collect();
        if places.is_empty() { "none".to_owned() } else { places.join(", ") }
    }

    fn check(&self) -> Result<()> {
        offer_core();
        self.shards.stop.check()
    }

    fn now_micros(&self) -> i64 {
        self.now_micros
    }
}

fn is_about_cluster(table: Table) -> bool {
    matches!(table, Table::Hosts | Table::Shards | Table::Replicas | Table::Processlist)
}

/// Returns the request for the first page of a scan.
fn request(scan: &ScanRequest) -> ReadRequest {
    let descending = scan.order == Some(ScanOrder::Descending);
    let (queue, rows) = match scan.bounds.clone() {
        ScanBounds::All => (None, None),
        ScanBounds::Queue(queue) => (Some(queue), None),
        ScanBounds::Times { queue, from_ms, to_ms } => {
            (Some(queue), Some(Which::Times(Times { from_ms, to_ms, descending })))
        }
        ScanBounds::Id(id) => (None, Some(Which::TaskId(id))),
        ScanBounds::TaskKey { queue, key } => (Some(queue), Some(Which::TaskKey(key))),
        ScanBounds::Keys { from, to } => (None, Some(Which::Keys(Keys { from, to: to.unwrap_or_default() }))),
    };
    let wanted = scan.table.columns().iter().enumerate().filter(|(at, _)| scan.wants(*at));
    let first = if scan.metadata.is_empty() { FIRST_ROWS } else { FIRST_SEARCHED_ROWS };
    ReadRequest {
        table: scan.table.name().to_owned(),
        columns: wanted.map(|(_, (name, _))| (*name).to_owned()).collect(),
        queue,
        rows,
        limit: scan.limit.unwrap_or(first).min(first) as u32,
        metadata: scan.metadata.iter().cloned().map(|(name, value)| Pair { name, value }).collect(),
        states: scan.states.to_vec(),
        ..ReadRequest::default()
    }
}

/// A running scan.
struct Cursor {
    shards: Rc<Shards>,
    /// The buckets or shards that have more pages. The last one is read next.
    unread: Vec<RouteDestination>,
    /// The request for the next page.
    request: ReadRequest,
    /// For each column of the table that the scan wants: its place in a row of the page, and its type.
    columns: Vec<Option<(usize, Type)>>,
    page: Page,
    _share: MemoryShare,
    /// How many rows of the page the cursor has reached, including the current one.
    passed: u32,
    /// Which column is `tasks.id`, and room for its text.
    id_column: Option<usize>,
    id: String,
}

impl Cursor {
    #[cold]
    fn turn_page(&mut self, to: RouteDestination) -> Result<()> {
        self.page = Page::default();
        let (page, buckets) = self.shards.read(to, &mut self.request)?;
        self.page = page;
        self._share = Memory::of(&self.shards.caller, z4_service::PoolKind::SqlBuffers)
            .take(pages::size(&self.page))?;
        self.passed = 0;
        self.request.limit = self.page.rows.saturating_add(self.page.skipped).saturating_mul(2);
        self.request.position = self.page.next.take();
        if self.request.position.is_none() {
            self.unread.pop();
            self.unread
                .retain(|to| !matches!(to, RouteDestination::Bucket(bucket) if buckets.contains(*bucket)));
        }
        Ok(())
    }
}

impl RowCursor for Cursor {
    fn advance(&mut self, budget: &mut RowBudget) -> Result<bool> {
        while self.passed >= self.page.rows {
            let Some(shard) = self.unread.last() else { return Ok(false) };
            self.turn_page(*shard)?;
            budget.spend(self.page.skipped.into())?;
        }
        self.passed += 1;
        Ok(true)
    }

    fn value(&mut self, column: usize) -> Result<Value<'_>> {
        let row = (self.passed as usize).saturating_sub(1) * self.request.columns.len();
        let value = match self.columns[column] {
            Some((place, _)) if self.id_column == Some(column) => {
                pages::task_id(&self.page, row + place, &mut self.id)
            }
            Some((place, ty)) => pages::value(&self.page, row + place, ty),
            None => None,
        };
        value
            .ok_or_else(|| errno::internal(format!("a page of {} lacks column {column}", self.request.table)))
    }
}
