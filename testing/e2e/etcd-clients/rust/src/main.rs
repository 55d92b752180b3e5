//! Uses the key-value store with the crate `etcd-client`, while the leader is killed.
//!
//! This client has no locks of its own: it calls the services `Lock` and `Election`. It does not open a broken stream
//! again, so each of our two clients uses one of the hosts that survive. `testing/e2e/src/cluster/clients.rs` explains
//! the rules.

use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, EventType, GetOptions, LockOptions, PutOptions, ResignOptions, Txn, TxnOp,
};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const LEASE_SECONDS: i64 = 10;
const LOCK: &str = "rust/turn/lock";
const BOSS: &str = "rust/turn/boss";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let hosts = std::env::args().nth(1).ok_or("give the addresses of three hosts, separated by commas")?;
    let hosts: Vec<&str> = hosts.split(',').collect();
    use_keys(Client::connect(&hosts, None).await?).await?;
    take_turns(Client::connect([hosts[1]], None).await?, Client::connect([hosts[2]], None).await?).await
}

async fn use_keys(mut client: Client) -> Result {
    assert_eq!(client.member_list().await?.members().len(), 3);
    assert_ne!(client.status().await?.leader(), 0);
    client.put("rust/a", "1", None).await?;
    let swap = Txn::new().when([Compare::value("rust/a", CompareOp::Equal, "1")]);
    let swap = swap.and_then([TxnOp::put("rust/a", "2", None)]);
    assert!(client.txn(swap.clone()).await?.succeeded());
    assert!(!client.txn(swap).await?.succeeded());
    assert_eq!(client.get("rust/a", None).await?.kvs()[0].value(), b"2");
    assert_eq!(client.delete("rust/a", None).await?.deleted(), 1);
    println!("members, keys, transactions");
    Ok(())
}

/// Returns a lease that is renewed until the program ends.
async fn session(client: &mut Client) -> Result<i64> {
    let lease = client.lease_grant(LEASE_SECONDS, None).await?.id();
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        loop {
            ticks.tick().await;
            keeper.keep_alive().await.expect("the stream is open");
            answers.message().await.expect("the lease is renewed");
        }
    });
    Ok(lease)
}

async fn take_turns(mut first: Client, mut second: Client) -> Result {
    let (first_lease, second_lease) = (session(&mut first).await?, session(&mut second).await?);
    let with = |lease| Some(LockOptions::new().with_lease(lease));
    let held = first.lock(LOCK, with(first_lease)).await?;
    let term = first.campaign(BOSS, "first", first_lease).await?.take_leader().ok_or("not elected")?;
    let (mut locker, mut candidate) = (second.clone(), second.clone());
    let locking = tokio::spawn(async move { locker.lock(LOCK, with(second_lease)).await });
    let campaign = tokio::spawn(async move { candidate.campaign(BOSS, "second", second_lease).await });
    let mut bosses = second.observe(BOSS).await?;
    let mut next_boss = async || -> Result<Vec<u8>> {
        let boss = bosses.message().await?.ok_or("the stream has ended")?;
        Ok(boss.kv().ok_or("nobody leads")?.value().to_vec())
    };
    assert_eq!(next_boss().await?, b"first");
    while first.get("rust/turn/", Some(GetOptions::new().with_prefix())).await?.count() < 4 {}
    // Nobody renews this lease. When it ends, the others would have ended too, had the new leader not renewed them.
    let lease = first.lease_grant(LEASE_SECONDS + 2, None).await?.id();
    first.put("rust/witness", "", Some(PutOptions::new().with_lease(lease))).await?;
    let mut witness = second.watch("rust/witness", None).await?;
    assert!(witness.message().await?.ok_or("the watch has ended")?.created());

    println!("kill the leader");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;

    let ended = witness.message().await?.ok_or("the watch has ended")?;
    assert_eq!(ended.events()[0].event_type(), EventType::Delete);
    assert!(!locking.is_finished(), "the second client has stopped waiting for the lock");
    assert!(!campaign.is_finished(), "the second candidate has stopped waiting");
    assert_eq!(second.get(held.key(), None).await?.count(), 1, "the lock was lost");
    first.unlock(held.key()).await?;
    locking.await??;
    first.resign(Some(ResignOptions::new().with_leader(term))).await?;
    campaign.await??;
    assert_eq!(next_boss().await?, b"second");
    println!("a lock, an election and a watch have held, and the next in line got its turn");
    Ok(())
}
