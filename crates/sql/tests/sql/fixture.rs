//! Some tasks, queues and keys in memory, and a client that asks about them.
//!
//! The source does exactly what a scan asks for and no more. It stops at the limit, returns rows in a scrambled order
//! unless an order is wanted, and fails if a column is read that the scan did not name.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use z4_sql::Value::{Blob, DateTime, Int, Null, Text};
use z4_sql::{
    Column, DataSource, Engine, Error, Result, ResultSink, RowBudget, RowCursor, ScanBounds, ScanOrder,
    ScanRequest, Session, StatementLimits, StatementOutcome, Table, Value,
};

/// 2022-04-16 00:00:00.
pub(crate) const START_MS: i64 = 1_650_067_200_000;
pub(crate) const NOW_MS: i64 = START_MS + 45_296_500;

/// A column that is missing is NULL.
pub(crate) type Row = BTreeMap<&'static str, Value<'static>>;

pub(crate) static DATA: LazyLock<BTreeMap<Table, Vec<Row>>> = LazyLock::new(|| {
    let queue = |(name, shard, waiting)| {
        Row::from([("name", Text(name)), ("shard", Int(shard)), ("waiting", waiting)])
    };
    let queues = [("mail", 1, Int(8)), ("sms", 2, Int(3)), ("Mail", 1, Null), ("idle", 3, Int(0))];
    let group = |(queue, name)| Row::from([("queue", Text(queue)), ("name", Text(name))]);
    let pair = |(key, version): (&'static str, i64)| {
        Row::from([
            ("key", Blob(key.as_bytes())),
            ("value", Blob(text(format!("{{\"v\":{version}}}")).as_bytes())),
            ("version", Int(version)),
            ("lease", Int((1 << 62) + version)),
        ])
    };
    BTreeMap::from([
        (Table::Tasks, (0..20).map(|n| task(n * 7 % 20)).collect()),
        (Table::Queues, queues.map(queue).into()),
        (
            Table::Groups,
            [("mail", "acme"), ("mail", "zeta"), ("sms", "acme"), ("sms", "b")].map(group).into(),
        ),
        (Table::Kv, ["a", "a/1", "a/2", "a/é", "a0", "a_b", "b"].into_iter().zip(1..).map(pair).collect()),
    ])
});

fn text(text: String) -> &'static str {
    text.leak()
}

fn task(n: i64) -> Row {
    let pick = |choices: &[&'static str]| choices[n as usize % choices.len()];
    let or_null = |text| if text == "-" { Null } else { Text(text) };
    let queue = Text(pick(&["mail", "sms", "mail", "Mail", "sms"]));
    let due_ms = START_MS + n * 3 * 3_600_000 + n % 4 * 61_250;
    let user = pick(&["newuser@example.com", "Ann", "zoë", "say \\\"hi\\\""]);
    let metadata = format!(r#"{{"n": "{}", "a b": "{}", "user_id": "{user}"}}"#, n * 9, n % 2);
    let payloads = [
        r#"{"a":[1,2,{"b":null}],"n":7.5,"ok":true}"#,
        "plain",
        r#"{"n":12,"s":"x\u00e9"}"#,
        "",
        "[3, \"4\"]",
        "{\"n\":",
    ];
    Row::from([
        ("id", Text(text(format!("t{n:02}")))),
        ("queue", queue),
        ("namespace", queue),
        ("state", Text(pick(&["due", "leased", "dead"]))),
        ("priority", Int(n * n % 7)),
        ("deliver_at", DateTime(due_ms * 1000)),
        ("created_at", DateTime((START_MS - n * n * 90_061_001) * 1000)),
        ("deliveries", Int(n % 4)),
        ("failures", Int(n % 3)),
        ("max_attempts", if n % 6 == 5 { Null } else { Int(n + 1) }),
        ("lease_until", if n % 3 == 1 { DateTime((due_ms + 30_000) * 1000) } else { Null }),
        ("consumer", or_null(pick(&["-", "10", "9", "5abc", "w1", "1.5", "W1"]))),
        ("last_error", or_null(pick(&["", "50% done", "-", "it's a\\b", "Größe 😀", "a_b,c"]))),
        ("task_key", Text(text(format!("k{n}")))),
        ("task_group", or_null(pick(&["acme", "-", "zeta", "Acme"]))),
        ("metadata", Text(if n % 8 == 7 { "{}" } else { text(metadata) })),
        ("payload", Blob(pick(&payloads).as_bytes())),
    ])
}

/// Writes out the abbreviations that keep the statements of the tests short.
pub(crate) fn expand(sql: &str) -> String {
    sql.replace("$MAIL", "FROM tasks WHERE queue = 'mail' AND $APRIL")
        .replace("$ALL", "FROM tasks WHERE queue IN ('mail', 'sms', 'Mail') AND $APRIL")
        .replace("$APRIL", "deliver_at BETWEEN '2022-04-01' AND '2022-05-01'")
}

/// Returns the lines of a file of statements, without comments.
pub(crate) fn lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) scans: RefCell<Vec<ScanRequest>>,
    /// After how many more checks the statement is killed.
    pub(crate) checks_left: Cell<Option<u64>>,
}

impl DataSource for Memory {
    fn open(&self, scan: &ScanRequest) -> Result<Box<dyn RowCursor>> {
        assert_ne!(scan.bounds, ScanBounds::Id("panic".to_owned()), "a test asked for this panic");
        self.scans.borrow_mut().push(scan.clone());
        let due =
            |row: &Row| if let Some(DateTime(micros)) = row.get("deliver_at") { micros / 1000 } else { 0 };
        let within = |row: &&Row| match &scan.bounds {
            ScanBounds::All => true,
            ScanBounds::Queue(queue) => row.get("queue").or(row.get("name")) == Some(&Text(queue)),
            ScanBounds::Times { queue, from_ms, to_ms } => {
                row["queue"] == Text(queue) && (*from_ms..=*to_ms).contains(&(due(row) as u64))
            }
            ScanBounds::Id(id) => row["id"] == Text(&id.to_lowercase()),
            ScanBounds::TaskKey { queue, key } => row["queue"] == Text(queue) && row["task_key"] == Text(key),
            ScanBounds::Keys { from, to } => {
                matches!(row["key"], Blob(key) if key >= &from[..] && to.as_ref().is_none_or(|to| key < &to[..]))
            }
        };
        let mut rows: Vec<_> = DATA.get(&scan.table).into_iter().flatten().filter(within).collect();
        for (name, value) in scan.metadata.iter() {
            let pair = format!("{name:?}: {value:?}");
            rows.retain(|row| matches!(row["metadata"], Text(metadata) if metadata.contains(&pair)));
        }
        rows.retain(|row| {
            scan.states.is_empty() || scan.states.iter().any(|state| row["state"] == Text(state))
        });
        match scan.order {
            Some(ScanOrder::Ascending) => rows.sort_by_key(|row| due(row)),
            Some(ScanOrder::Descending) => rows.sort_by_key(|row| -due(row)),
            None => rows.reverse(),
        }
        rows.truncate(scan.limit.unwrap_or(u64::MAX) as usize);
        Ok(Box::new(ScannedRows { scan: scan.clone(), rows, taken: 0 }))
    }

    fn shards(&self, _: &ScanRequest) -> String {
        "shard 1".to_owned()
    }

    fn check(&self) -> Result<()> {
        if let Some(left) = self.checks_left.get() {
            self.checks_left.set(Some(left.checked_sub(1).ok_or_else(Error::interrupted)?));
        }
        Ok(())
    }

    fn now_micros(&self) -> i64 {
        NOW_MS * 1000
    }
}

struct ScannedRows {
    scan: ScanRequest,
    rows: Vec<&'static Row>,
    taken: usize,
}

impl RowCursor for ScannedRows {
    fn advance(&mut self, _: &mut RowBudget) -> Result<bool> {
        self.taken += 1;
        Ok(self.taken <= self.rows.len())
    }

    fn value(&mut self, column: usize) -> Result<Value<'_>> {
        assert!(self.scan.wants(column), "column {column} was not announced");
        Ok(self.rows[self.taken - 1].get(self.scan.table.columns()[column].0).copied().unwrap_or(Null))
    }
}

/// A result, with its cells as `mysql --batch` prints them.
#[derive(Debug, Default)]
pub(crate) struct ResultSet {
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl ResultSink for ResultSet {
    fn columns(&mut self, columns: &[Column]) -> Result<()> {
        self.columns = columns.to_vec();
        Ok(())
    }

    fn row(&mut self, values: &[Value<'_>]) -> Result<()> {
        let show = |(value, column): (&Value<'_>, &Column)| {
            let mut text = if *value == Null { b"NULL".to_vec() } else { Vec::new() };
            value.write_text(column.ty, &mut text);
            String::from_utf8_lossy(&text)
                .replace('\\', "\\\\")
                .replace('\n', "\\n")
                .replace('\t', "\\t")
                .replace('\0', "\\0")
        };
        self.rows.push(values.iter().zip(&self.columns).map(show).collect());
        Ok(())
    }
}

pub(crate) struct Client {
    pub(crate) engine: Engine,
    pub(crate) session: Session,
    pub(crate) source: Rc<Memory>,
}

impl Client {
    pub(crate) fn new() -> Self {
        Self::with(StatementLimits::default())
    }

    pub(crate) fn with(limits: StatementLimits) -> Self {
        Self {
            engine: Engine::new(limits).unwrap(),
            session: Session::new(7, "ann", "peer1"),
            source: Rc::default(),
        }
    }

    pub(crate) fn run(
        &mut self,
        sql: &str,
        parameters: &[Value<'_>],
    ) -> Result<(StatementOutcome, ResultSet)> {
        self.source.scans.take();
        let mut answer = ResultSet::default();
        let outcome =
            self.engine.run(&mut self.session, &expand(sql), parameters, self.source.clone(), &mut answer);
        assert_eq!(Rc::strong_count(&self.source), 1, "the engine gives the source back");
        Ok((outcome?, answer))
    }

    /// Returns the rows, with `|` between their cells.
    pub(crate) fn rows(&mut self, sql: &str) -> Vec<String> {
        let (_, answer) = self.run(sql, &[]).unwrap_or_else(|error| panic!("{sql:.200}: {error}"));
        answer.rows.iter().map(|row| row.join("|")).collect()
    }

    pub(crate) fn error(&mut self, sql: &str) -> Error {
        self.run(sql, &[]).err().unwrap_or_else(|| panic!("{sql:.200} did not fail"))
    }
}
