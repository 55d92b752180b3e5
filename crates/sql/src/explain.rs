//! EXPLAIN: which shards a query reads, within which bounds, and what happens to the rows afterwards.
//!
//! Bounds are only known while a query runs: they may come from a subquery, or from a join with `queues`. So we do run
//! it, but `tasks` and `kv` only note their scans and return no rows. SQLite's own plan adds the scans that such a run
//! never reaches, and the sorting.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::compile::CompiledQuery;
use crate::error::Result;
use crate::running;
use crate::source::{ScanBounds, ScanOrder, ScanRequest};
use crate::sqlite::{NO_END_MS, Plan, READS, Reads};
use crate::tables::Table;
use crate::value::{Column, Type, Value};

/// One row of the answer.
type Step = [String; 4];

pub(crate) fn columns() -> Vec<Column> {
    ["step", "table", "shards", "detail"].map(|name| Column { name: name.to_owned(), ty: Type::Text }).into()
}

pub(crate) fn explain(connection: &Connection, query: &CompiledQuery, rows_max: u64) -> Result<Vec<Step>> {
    // Planning is deterministic, so the plans have the same indexes both times.
    Reads::start(rows_max, true);
    let mut outline = crate::sqlite::prepare(
        connection,
        &format!("EXPLAIN QUERY PLAN {}", query.sql),
        query.value_bytes_max,
    )?;
    let lines = outline.query_map([], |row| row.get(3))?.collect::<rusqlite::Result<Vec<String>>>()?;
    Reads::start(rows_max, true);
    let mut statement = crate::sqlite::prepare(connection, &query.sql, query.value_bytes_max)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    let reads = READS.take();

    let (mut steps, mut bounded) = (Vec::new(), BTreeSet::new());
    for (table, index) in lines.iter().filter_map(|line| scanned(line)) {
        let plan = &reads.plans[index];
        plan.check(&reads.plans)?;
        bounded.extend(plan.bounded_columns().into_iter().map(|column| (table, column)));
        let scans = reads.explained.iter().flatten().filter(|(of, _)| *of == index);
        let mut found: Vec<_> = scans.map(|(_, scan)| (shards(scan), describe(scan))).collect();
        found.dedup();
        if found.is_empty() {
            found.push((String::new(), unreached(plan)));
        }
        steps.extend(
            found
                .into_iter()
                .map(|(shards, detail)| ["scan".to_owned(), plan.table.name().to_owned(), shards, detail]),
        );
    }
    let step = |name: &str, detail: &str| [name, "", "", detail].map(str::to_owned);
    for condition in &query.conditions {
        if !condition.bounds.iter().all(|columns| columns.iter().any(|column| bounded.contains(column))) {
            steps.push(step("filter", &condition.text));
        }
    }
    steps.extend(
        lines
            .iter()
            .filter_map(|line| line.strip_prefix("USE TEMP B-TREE FOR "))
            .map(|what| step("sort", what)),
    );
    Ok(steps)
}

/// Reads the number of the table and the index of its plan from a line like `SCAN t1 VIRTUAL TABLE INDEX 3:`.
fn scanned(line: &str) -> Option<(usize, usize)> {
    let (table, plan) = line.split_once(" VIRTUAL TABLE INDEX ")?;
    Some((table.split(' ').nth(1)?.strip_prefix('t')?.parse().ok()?, plan.split(':').next()?.parse().ok()?))
}

fn unreached(plan: &Plan) -> String {
    let names: Vec<_> =
        plan.bounded_columns().into_iter().map(|column| plan.table.columns()[column].0).collect();
    if names.is_empty() {
        "all rows".to_owned()
    } else {
        format!("by {}, as the query runs", names.join(" and "))
    }
}

fn shards(scan: &ScanRequest) -> String {
    let has_no_queue = matches!(&scan.bounds, ScanBounds::Times { queue, .. } if queue.is_empty());
    let everywhere = ScanRequest { table: Table::Queues, bounds: ScanBounds::All, ..scan.clone() };
    running::source().shards(if has_no_queue { &everywhere } else { scan })
}

fn describe(scan: &ScanRequest) -> String {
    let time = |ms: u64| {
        let mut text = Vec::new();
        Value::DateTime(ms as i64 * 1000).write_text(Type::DateTime(3), &mut text);
        String::from_utf8_lossy(&text).into_owned()
    };
    let bounds = match &scan.bounds {
        ScanBounds::All => "all rows".to_owned(),
        ScanBounds::Queue(queue) => format!("queue '{queue}'"),
        ScanBounds::Times { queue, from_ms, to_ms } => {
            let queue = if queue.is_empty() { "every queue".to_owned() } else { format!("queue '{queue}'") };
            match (*from_ms, *to_ms) {
                (0, NO_END_MS) => queue,
                (from_ms, NO_END_MS) => format!("{queue}, deliver_at from {}", time(from_ms)),
                (from_ms, to_ms) => format!("{queue}, deliver_at from {} to {}", time(from_ms), time(to_ms)),
            }
        }
        ScanBounds::Id(id) => format!("id '{id}'"),
        ScanBounds::TaskKey { queue, key } => format!("queue '{queue}', task_key '{key}'"),
        ScanBounds::Keys { from, to: None } => format!("keys from '{}'", from.escape_ascii()),
        ScanBounds::Keys { from, to: Some(to) } => {
            format!("keys from '{}' to before '{}'", from.escape_ascii(), to.escape_ascii())
        }
    };
    let order = match scan.order {
        Some(ScanOrder::Ascending) => ", ascending",
        Some(ScanOrder::Descending) => ", descending",
        None => "",
    };
    let pairs: Vec<_> =
        scan.metadata.iter().map(|(name, text)| format!(", metadata '{name}' is '{text}'")).collect();
    let states =
        if scan.states.is_empty() { String::new() } else { format!(", only {}", scan.states.join(" and ")) };
    bounds
        + &states
        + &pairs.concat()
        + order
        + &scan.limit.map(|limit| format!(", at most {limit} rows")).unwrap_or_default()
}
