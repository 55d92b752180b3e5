//! A counter that is kept by three hosts. Run it in three terminals, with 0, 1 and 2 instead of NUMBER:
//!
//! `cargo run -p counter -- NUMBER DIR 127.0.0.1:7000 127.0.0.1:7001 127.0.0.1:7002`
//!
//! Type `add 50 7` to add 50 with the request id 7; the same id adds nothing a second time. `history` prints every sum
//! so far, `ready` waits until all replicas are in place, and `lead 1` makes host 1 the leader. Kill a host, delete its
//! folder, and go on at another.

use std::{error::Error, path::Path, time::Duration};

use z4_embed::{
    CommandContext, Config, Host, HostId, Index, JsonMachine, MachineCatalog, PlacementRules, ReplicaFault,
    RequestId, TableReader, TypedMachine, TypedShard,
};

struct Counter;

impl TypedMachine for Counter {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type Reply = u64;
    type Event = u64;

    fn apply(&self, context: &mut CommandContext<'_, u64>, number: u64) -> Result<u64, ReplicaFault> {
        let sum = number.saturating_add(context.get("sum")?.unwrap_or(0));
        context.put("sum", &sum)?;
        context.emit(sum);
        Ok(sum)
    }

    fn query(&self, table: &TableReader<'_>, (): ()) -> Result<u64, ReplicaFault> {
        Ok(table.get("sum")?.unwrap_or(0))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [own, dir, addresses @ ..] = &args[..] else { return Err("see the top of this file".into()) };
    let address = addresses.get(own.parse::<usize>()?).ok_or("no address has this number")?;
    let config = Config::new(own, Path::new(dir).join(own), address)
        .with_peers((0..).map(|number: u32| number.to_string()).zip(addresses))
        .with_machines(MachineCatalog::new().with("counter", |_shard| JsonMachine(Counter)));
    let host = Host::start(config).await?;
    let counter = host.create_shard("counter", "counter", PlacementRules::new().voters(3)).await?.typed();
    for line in std::io::stdin().lines() {
        println!(
            "{}",
            answer(&host, &counter, &line?).await.unwrap_or_else(|error| format!("error: {error}"))
        );
    }
    Ok(host.shutdown().await?)
}

async fn answer(host: &Host, counter: &TypedShard<Counter>, line: &str) -> Result<String, Box<dyn Error>> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["add", number, id] => {
            let sum = counter.with_id(RequestId(id.parse()?)).propose(&number.parse()?).await?;
            Ok(sum.value.to_string())
        }
        ["history"] => {
            let (newest, mut watch, mut sums) =
                (counter.query(&()).await?.value, counter.watch(Index(0)), vec![0]);
            while sums.last() < Some(&newest) {
                sums.extend(watch.next().await?.items);
            }
            Ok(format!("{sums:?}"))
        }
        ["ready"] => {
            for shard in host.newest_registry().await?.shards.iter() {
                host.wait_until_settled(shard.id, Duration::from_secs(60)).await?;
            }
            Ok(format!("host {} leads", counter.leader().await?))
        }
        ["lead", other] => {
            host.move_leader(counter.id(), &HostId(other.into())).await?;
            Ok(format!("host {other} leads"))
        }
        _ => Err("type `add NUMBER ID`, `history`, `ready` or `lead HOST`".into()),
    }
}
