//! Measures the store on a real disk: the cost of a put, a page and a restart, and the memory for many keys.
//!
//! Usage: `cargo bench -p z4-kv --bench cost -- DIR [KEYS]`. One thread does the work that a host distributes
//! over several threads, and there is no log.

use std::borrow::Cow;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use z4_env::{Clock, RealClock, RealDisk};
use z4_kv::{
    Command, Delete, KeyRange, KvMachine, Put, RangeQuery, ReadRequest, ResponseBody, decode_answer, range,
};
use z4_machine::{
    Index, LeaderTime, LogPosition, Millis, ReplicaFault, RowMachine, RowReader, RowStore, RowVisitor,
    ShardTime, Term,
};
use z4_store::{Config, ShardStore};
use z4_types::ShardId;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

const VALUE_BYTES: usize = 70;
/// When the changes in memory have this many bytes, they are written to the database.
const DELTA_BYTES: usize = 128 << 20;

/// The rows of the state machine. A host puts a prefix before their keys, which is missing here.
struct Rows(ShardStore);

fn fault(error: z4_store::Error) -> ReplicaFault {
    ReplicaFault { kind: error.kind(), what: error.to_string() }
}

impl RowReader for Rows {
    fn get(&self, key: &[u8]) -> std::result::Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.0.get(key).map_err(fault)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut RowVisitor<'_>,
    ) -> std::result::Result<(), ReplicaFault> {
        self.0.scan(from, to.unwrap_or(&[0xff]), visit).map_err(fault)
    }

    fn get_many(
        &self,
        keys: &[&[u8]],
        found: &mut dyn FnMut(usize, &[u8]),
    ) -> std::result::Result<(), ReplicaFault> {
        self.0.get_many(keys, found).map_err(fault)
    }
}

impl RowStore for Rows {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.0.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.0.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.0.delete(key);
    }
}

struct Cost {
    store: z4_store::Store,
    rows: Rows,
    machine: KvMachine,
    clock: RealClock,
    index: u64,
    /// How much time was spent on checkpoints, nanoseconds.
    checkpoints_ns: u64,
}

impl Cost {
    fn open(dir: &Path) -> Result<Self> {
        let store = z4_store::Store::open(Arc::new(RealDisk), Config::new(dir))?;
        let rows = Rows(store.shard(ShardId(1))?);
        let mut machine = KvMachine::new();
        machine.reload(&rows)?;
        let index = rows.0.meta().applied.0;
        Ok(Self { store, rows, machine, clock: RealClock::new(), index, checkpoints_ns: 0 })
    }

    fn apply(&mut self, command: &Bytes) -> Result {
        self.index += 1;
        let time = ShardTime::from(Millis(self.index));
        let at = LogPosition {
            index: Index(self.index),
            term: Term(1),
            time,
            answered: true,
            ..LogPosition::default()
        };
        drop(self.machine.apply(&mut self.rows, &at, command)?);
        self.rows.0.set_applied(Index(self.index), Term(1));
        if self.rows.0.bytes() > DELTA_BYTES { self.checkpoint() } else { Ok(()) }
    }

    fn checkpoint(&mut self) -> Result {
        let since = self.clock.monotonic_ns();
        if let Some(frozen) = self.rows.0.freeze() {
            let done = self.store.checkpoint(&[frozen])?;
            self.rows.0.installed(&done);
        }
        self.checkpoints_ns += self.clock.monotonic_ns() - since;
        Ok(())
    }

    /// Runs something many times, and prints how long it took each time.
    fn measure(&mut self, what: &str, times: u64, mut run: impl FnMut(&mut Self, u64) -> Result) -> Result {
        let (since, checkpoints) = (self.clock.monotonic_ns(), self.checkpoints_ns);
        for time in 0..times {
            run(self, time)?;
        }
        let checkpoints = self.checkpoints_ns - checkpoints;
        let own = (self.clock.monotonic_ns() - since - checkpoints) as f64 / 1e3 / times as f64;
        let checkpoints = checkpoints as f64 / 1e3 / times as f64;
        println!("{what}: {own:.2} µs each, checkpoints {checkpoints:.2} µs; memory {} MiB", memory_mib());
        Ok(())
    }

    /// Reads a page. Returns the last key on it.
    fn page(&self, prefix: &str, from: &str, revision: i64) -> Result<Option<Bytes>> {
        let keys = KeyRange { key: format!("{prefix}{from}").into(), ..KeyRange::prefix(prefix.as_bytes()) };
        let request = RangeQuery { range: keys, limit: 500, revision, ..RangeQuery::default() };
        match range(&self.rows, &request)??.body {
            ResponseBody::Range { pairs, .. } => Ok(pairs.last().map(|pair| pair.key.clone())),
            body => Err(format!("{body:?} is not a page").into()),
        }
    }
}

fn memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) / 1024
}

/// Scrambles `number`, so that keys are used in an order that looks random.
fn scattered(number: u64, keys: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys
}

fn put(key: String) -> Bytes {
    Command::Put(Put { key: key.into(), value: vec![7; VALUE_BYTES].into(), ..Put::default() }).encode()
}

fn main() -> Result {
    let mut arguments = std::env::args().filter(|word| word != "--bench").skip(1);
    let dir = arguments.next().ok_or("usage: cost DIR [KEYS]")?;
    let keys: u64 = arguments.next().map_or(Ok(1_000_000), |keys| keys.parse())?;
    let dir = Path::new(&dir).join("cost");
    let mut cost = Cost::open(&dir)?;
    let half = keys / 2;
    cost.measure("create 1,000 keys", 1_000, |cost, key| cost.apply(&put(format!("few/{key:08}"))))?;
    cost.measure("create keys in order", half, |cost, key| cost.apply(&put(format!("many/{key:08}"))))?;
    cost.measure("create keys anywhere", half, |cost, key| {
        cost.apply(&put(format!("many/{:08}/{key:x}", scattered(key, half))))
    })?;
    let (then, some) = (cost.index.cast_signed() + 1, 200_000);
    cost.measure("update keys anywhere", some, |cost, key| {
        cost.apply(&put(format!("many/{:08}", scattered(key, half))))
    })?;
    cost.measure("update one key", some, |cost, _| cost.apply(&put("few/00000000".to_owned())))?;
    for (prefix, revision) in [("few/", 0), ("many/", 0), ("few/", then), ("many/", then)] {
        cost.measure(&format!("a page of {prefix} at {revision}"), 1_000, |cost, page| {
            let is_few = prefix == "few/";
            let from = if is_few { String::new() } else { format!("{:08}", scattered(page, half)) };
            cost.page(prefix, &from, revision).map(drop)
        })?;
    }
    cost.apply(&Command::Compact { revision: then + 2 * some.cast_signed() }.encode())?;
    let mut sweeps = 0;
    cost.measure("sweep all, in total", 1, |cost, _| {
        let lead = LeaderTime { now: ShardTime::from(Millis(cost.index)), since: Millis(0) };
        while let Some(alarm) =
            cost.machine.alarm(&cost.rows, &lead)?.filter(|alarm| alarm.at.0 < cost.index + 10)
        {
            sweeps += 1;
            cost.apply(&alarm.command)?;
        }
        Ok(())
    })?;
    println!("in {sweeps} steps");
    cost.checkpoint()?;
    drop(cost);
    let clock = RealClock::new();
    let since = clock.monotonic_ns();
    let mut cost = Cost::open(&dir)?;
    println!("restart: {} ms; memory {} MiB", (clock.monotonic_ns() - since) / 1_000_000, memory_mib());
    cost.measure("read all in pages of 500, in total", 1, |cost, _| {
        let mut from = String::new();
        while let Some(last) = cost.page("many/", &from, 0)? {
            from = format!("{}\0", &std::str::from_utf8(&last)?["many/".len()..]);
        }
        Ok(())
    })?;
    let places = Delete { range: KeyRange::new("many/0", "many/00050000"), previous: false };
    cost.measure("delete 100,000 keys at once", 1, |cost, _| {
        cost.apply(&Command::Delete(places.clone()).encode())
    })?;
    let status = cost.machine.query(&cost.rows, ShardTime::default(), &ReadRequest::Status.encode())?;
    println!("{:?}; on disk {:?}", decode_answer(&status)??.body, cost.store.base_bytes());
    drop(cost);
    std::fs::remove_dir_all(dir)?;
    Ok(())
}
