//! What the shop has in the key-value store: settings, flags, services that are registered with a lease, and a number
//! that changes all the time.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::time::{sleep, timeout};
use z4_client::{Client, Error};
use z4_proto::etcd::lease_client::LeaseClient;
use z4_proto::etcd::request_op::Request;
use z4_proto::etcd::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RequestOp, TxnRequest};

use super::rng::DemoRng;
use super::traffic::business;

const SETTINGS: [(&str, &str); 8] = [
    ("config/checkout/currencies", r#"["EUR","GBP","USD","JPY"]"#),
    ("config/checkout/free-shipping-from", r#"{"cents":4900,"currency":"EUR"}"#),
    ("config/mail/relay", "smtp.example.com:587"),
    ("config/mail/sender", "The Shop <hello@example.com>"),
    ("config/webhooks/timeout", "10s"),
    ("flags/gift-cards", "on"),
    ("flags/new-checkout", r#"{"enabled":true,"percent":25,"tenants":["acme","northwind"]}"#),
    ("flags/one-click-returns", "off"),
];
/// These keys have a lease.
const SERVICES: [(&str, &str); 3] = [
    ("services/checkout/checkout-1", r#"{"address":"10.0.1.17:8080","version":"4.12.0"}"#),
    ("services/checkout/checkout-2", r#"{"address":"10.0.2.31:8080","version":"4.12.0"}"#),
    ("services/search/search-1", r#"{"address":"10.0.3.8:9200","version":"2.7.3"}"#),
];
const VISITORS: &str = "stats/visitors-online";
const VISITORS_EVERY: Duration = Duration::from_secs(3);
const LEASE_SECONDS: i64 = 30;
/// How often the lease is renewed. A host also has this long to answer.
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// The number that stands for no lease.
const NO_LEASE: i64 = 0;

/// Writes the settings and the flags.
pub(super) async fn set_up(client: &Client) -> Result<(), Error> {
    put(client, &SETTINGS, NO_LEASE).await
}

/// Writes the number of visitors every few seconds, for ever.
pub(super) async fn count_visitors(client: Client, mut dice: DemoRng) {
    let begin = Instant::now();
    loop {
        let visitors = (1_200.0 * business(begin.elapsed())) as u64 + dice.number(0..40);
        drop(put(&client, &[(VISITORS, &visitors.to_string())], NO_LEASE).await);
        sleep(VISITORS_EVERY).await;
    }
}

/// Keeps the services registered, for ever. If a host fails, it registers them again through the next one.
pub(super) async fn stay_registered(client: Client, addresses: Vec<String>) {
    for address in addresses.iter().cycle() {
        drop(register(&client, address).await);
        sleep(RENEW_EVERY).await;
    }
}

/// Registers the services with a new lease, and renews that until it fails. Our client has no calls for leases, so this
/// uses etcd's API.
async fn register(client: &Client, address: &str) -> Result<Infallible> {
    let mut leases = timeout(RENEW_EVERY, LeaseClient::connect(format!("http://{address}"))).await??;
    let grant = leases.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, ..Default::default() });
    let id = timeout(RENEW_EVERY, grant).await??.into_inner().id;
    put(client, &SERVICES, id).await?;
    loop {
        sleep(RENEW_EVERY).await;
        let once = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
        let renew = async { leases.lease_keep_alive(once).await?.into_inner().message().await };
        let renewed = timeout(RENEW_EVERY, renew).await??.context("the host did not answer")?;
        ensure!(renewed.ttl > 0, "the lease has ended");
    }
}

async fn put(client: &Client, pairs: &[(&str, &str)], lease: i64) -> Result<(), Error> {
    let puts = pairs.iter().map(|&(key, value)| {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        RequestOp {
            request: Some(Request::RequestPut(PutRequest { key, value, lease, ..Default::default() })),
        }
    });
    client.kv_txn(TxnRequest { success: puts.collect(), ..Default::default() }).await.map(drop)
}
