//! What callers of a secured host may not do, over gRPC and over the JSON gateway. Most cases were once holes in etcd.

use serde_json::{Value, json};
use tonic::Code;
use z4_access::GrantTarget;
use z4_testkit::{http, until};

use super::caller::{Caller, METHODS, SCHEMA, Way, bytes};
use super::client::Client;
use super::hosts::Cluster;
use crate::pb;

pub(super) const DENIED: (Code, &str) = (Code::PermissionDenied, "permission denied");
pub(super) const INVALID_TOKEN: (Code, &str) = (Code::Unauthenticated, "invalid auth token");

/// The callers of a test.
pub(super) struct Users {
    pub(super) way: Way,
    pub(super) unauthenticated: Caller,
    pub(super) admin: Caller,
    /// The user `app`, who may read and change the keys that begin with `app/`.
    pub(super) app: Caller,
}

/// Runs a test over gRPC and then over the gateway, each time with a new secured cluster.
pub(super) async fn both_ways(hosts: usize, test: impl AsyncFn(&mut Cluster, Users)) {
    for way in [Way::Grpc, Way::Json] {
        let mut cluster = Cluster::secured(hosts).await;
        let host = &cluster.members[0];
        let unauthenticated = Caller::new(way, host);
        let admin = unauthenticated.with_token(&host.add_user("admin", &["admin"], &[]).await);
        let app = unauthenticated
            .with_token(&host.add_user("app", &["key-writer"], &[GrantTarget::key_prefix(b"app/")]).await);
        test(&mut cluster, Users { way, unauthenticated, admin, app }).await;
        cluster.stop();
    }
}

pub(super) fn key(name: &str) -> Value {
    json!({"key": bytes(name)})
}

pub(super) fn range(from: &str, to: &str) -> Value {
    json!({"key": bytes(from), "range_end": bytes(to)})
}

fn leased(name: &str, lease: i64) -> Value {
    json!({"key": bytes(name), "lease": lease})
}

pub(super) fn watch(keys: Value) -> Value {
    json!({"create_request": keys})
}

fn assert_cancelled(answer: &Value) {
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let found = ["watch_id", "created", "canceled", "cancel_reason"].map(|field| answer[field].clone());
    assert_eq!(found, [json!("-1"), json!(true), json!(true), json!(reason)]);
}

/// CVE-2026-33413. A new method fails this test until it is in the list.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_method_needs_a_login_and_nearly_every_one_a_right() {
    let services = SCHEMA.descriptors().services();
    assert_eq!(services.map(|service| service.methods().len()).sum::<usize>(), METHODS.len());
    both_ways(1, async |cluster, Users { unauthenticated, .. }| {
        let nobody = unauthenticated.with_token(&cluster.members[0].add_user("nobody", &[], &[]).await);
        for (method, _) in METHODS.into_iter().filter(|(method, _)| *method != "Auth/Authenticate") {
            let request = match method {
                "KV/Txn" => json!({"compare": [key("a")]}),
                "Watch/Watch" => watch(key("a")),
                _ if method.ends_with("/Proclaim") || method.ends_with("/Resign") => {
                    json!({"leader": key("a")})
                }
                _ => json!({}),
            };
            unauthenticated
                .fails(method, request.clone(), (Code::InvalidArgument, "user name is empty"))
                .await;
            unauthenticated.with_token("wrong").fails(method, request.clone(), INVALID_TOKEN).await;
            match method {
                "Cluster/MemberList" | "Maintenance/Status" | "Maintenance/Alarm" | "Auth/AuthStatus" => {
                    nobody.ok(method, request).await;
                }
                "Watch/Watch" => assert_cancelled(&nobody.ok(method, request).await),
                _ => nobody.fails(method, request, DENIED).await,
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tls_only_health_checks_are_answered() {
    let cluster = Cluster::secured(1).await;
    let (address, token) =
        (cluster.members[0].address(), cluster.members[0].add_user("a", &["admin"], &[]).await);
    for path in ["/version", "/health", "/livez", "/readyz", "/readyz/linearizable_read"] {
        assert_eq!(http(&address, &format!("GET {path}"), &[], "").await.expect("answers").0, 200, "{path}");
    }
    let (header, login) =
        (format!("Authorization: {token}"), json!({"name": "a", "password": token}).to_string());
    for path in ["/v3/auth/authenticate", "/v3beta/auth/authenticate", "/v3/cluster/member/list"] {
        let (status, text) =
            http(&address, &format!("POST {path}"), &[&header], &login).await.expect("answers");
        assert!(status == 401 && text.contains("requires TLS"), "{path}: {status} {text}");
    }
    let login = pb::AuthenticateRequest { name: "a".into(), password: token };
    let refused = Client::new(&address).ask::<pb::AuthenticateResponse>("Auth/Authenticate", &login).await;
    assert!(refused.expect_err("is refused").message().contains("requires TLS"));
    cluster.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_of_some_keys_cannot_reach_the_whole_store_or_the_cluster() {
    both_ways(1, async |cluster, Users { admin, app, .. }| {
        for method in ["KV/Range", "KV/DeleteRange"] {
            app.ok(method, range("app/", "app0")).await;
            for keys in [range("app/", "app1"), range("app", "app0"), range("app/", "\0"), range("\0", "\0")]
            {
                app.fails(method, keys, DENIED).await;
            }
        }
        app.fails("KV/Range", json!({"key": bytes("other"), "serializable": true}), DENIED).await;
        app.fails("Maintenance/Alarm", json!({"action": "DEACTIVATE"}), DENIED).await;
        for method in ["KV/Compact", "Lease/LeaseLeases", "Maintenance/Snapshot", "Maintenance/HashKV"] {
            app.fails(method, json!({}), DENIED).await;
        }
        let listed = app.ok("Cluster/MemberList", json!({})).await;
        assert_eq!(
            listed["members"][0]["clientURLs"][0],
            format!("https://{}", cluster.members[0].address())
        );
        let add = json!({"peerURLs": ["https://127.0.0.1:1"], "isLearner": true});
        app.fails("Cluster/MemberAdd", add.clone(), DENIED).await;
        assert_eq!(admin.ok("Cluster/MemberAdd", add.clone()).await["member"]["peerURLs"], add["peerURLs"]);
    })
    .await;
}

/// CVE-2026-33343.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nested_transaction_is_checked_in_its_conditions_and_both_branches() {
    both_ways(1, async |_, Users { app, .. }| {
        let transactions = |name: &str| {
            let mut inner = vec![json!({"compare": [key(name)]})];
            for branch in ["success", "failure"] {
                let operations = ["request_range", "request_put", "request_delete_range"];
                inner.extend(operations.map(|operation| json!({branch: [{operation: key(name)}]})));
            }
            let nest =
                |txn: &Value| ["success", "failure"].map(|branch| json!({branch: [{"request_txn": txn}]}));
            inner.iter().flat_map(nest).chain(inner.clone()).collect::<Vec<_>>()
        };
        for (own, other) in transactions("app/a").into_iter().zip(transactions("other")) {
            app.ok("KV/Txn", own).await;
            app.fails("KV/Txn", other, DENIED).await;
        }
    })
    .await;
}

/// CVE-2026-44283.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_right_to_write_does_not_show_previous_values() {
    both_ways(1, async |_, Users { admin, app, .. }| {
        admin.ok("Auth/RoleAdd", json!({"name": "drop"})).await;
        let permission = json!({"permType": "WRITE", "key": bytes("box")});
        admin.ok("Auth/RoleGrantPermission", json!({"name": "drop", "perm": permission})).await;
        admin.ok("Auth/UserGrantRole", json!({"user": "app", "role": "drop"})).await;
        let previous = json!({"key": bytes("box"), "prev_kv": true});
        for (method, operation) in [("KV/Put", "request_put"), ("KV/DeleteRange", "request_delete_range")] {
            app.ok(method, key("box")).await;
            app.fails(method, previous.clone(), DENIED).await;
            let txn = json!({"success": [{operation: previous}]});
            app.fails("KV/Txn", json!({"success": [{"request_txn": txn}]}), DENIED).await;
            app.fails("KV/Txn", txn, DENIED).await;
        }
    })
    .await;
}

/// CVE-2026-44283 and CVE-2023-32082.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_of_another_user_cannot_be_used_and_does_not_show_its_keys() {
    both_ways(1, async |_, Users { admin, app, .. }| {
        for (owner, name, lease) in [(&admin, "other", 1), (&app, "app/own", 2)] {
            owner.ok("Lease/LeaseGrant", json!({"ID": lease, "TTL": 600})).await;
            owner.ok("KV/Put", leased(name, lease)).await;
        }
        let uses = |lease| {
            let txn = json!({"failure": [{"request_put": leased("app/a", lease)}]});
            [
                ("KV/Put", leased("app/a", lease)),
                ("KV/Txn", json!({"success": [{"request_txn": txn}]})),
                ("KV/Txn", txn),
                ("v3lockpb.Lock/Lock", json!({"name": bytes("app/lock"), "lease": lease})),
                ("Lease/LeaseTimeToLive", json!({"ID": lease, "keys": true})),
                ("Lease/LeaseKeepAlive", json!({"ID": lease})),
                ("Lease/LeaseRevoke", json!({"ID": lease})),
            ]
        };
        for ((method, other), (_, own)) in uses(1).into_iter().zip(uses(2)) {
            app.fails(method, other, DENIED).await;
            app.ok(method, own).await;
        }
        assert_eq!(admin.ok("KV/Range", key("other")).await["count"], "1");
    })
    .await;
}

/// GHSA-xg4h-6gfc-h4m8.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_watcher_is_cancelled_and_the_others_get_only_their_keys() {
    both_ways(1, async |cluster, Users { unauthenticated, admin, .. }| {
        let only = GrantTarget::Keys { key: b"a".into(), end: Vec::new() };
        let reader = unauthenticated
            .with_token(&cluster.members[0].add_user("reader", &["key-reader"], &[only]).await);
        // This makes the hub pass on the events of all keys.
        let mut all = admin.open("Watch/Watch", &[watch(range("\0", "\0"))]).await;
        all.message().await;
        let put = async |names: [&str; 2]| {
            admin.ok("KV/Txn", json!({"success": names.map(|name| json!({"request_put": key(name)}))})).await
        };
        put(["b", "a"]).await;
        let from_the_start = json!({"key": bytes("a"), "start_revision": 1});
        let requests = [range("a", "\0"), range("a", "b"), range("", "\0"), from_the_start].map(watch);
        let mut answers = reader.open("Watch/Watch", &requests).await;
        for _ in 1..requests.len() {
            assert_cancelled(&answers.message().await);
        }
        assert_eq!(answers.message().await["created"], true);
        put(["a", "c"]).await;
        for source in ["the history", "the hub"] {
            let events = answers.message().await["events"].take();
            assert_eq!((&events[0]["kv"]["key"], &events[1]), (&json!(bytes("a")), &Value::Null), "{source}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_and_elections_work_within_a_prefix_only() {
    both_ways(1, async |_, Users { admin, app, .. }| {
        let (own, other) = (json!({"name": bytes("app/job")}), json!({"name": bytes("job")}));
        let lock = app.ok("v3lockpb.Lock/Lock", own.clone()).await;
        app.ok("v3lockpb.Lock/Unlock", json!({"key": lock["key"]})).await;
        let won = app.ok("v3electionpb.Election/Campaign", own.clone()).await;
        let theirs = admin.ok("v3electionpb.Election/Campaign", other.clone()).await;
        for method in ["v3electionpb.Election/Leader", "v3electionpb.Election/Observe"] {
            app.ok(method, own.clone()).await;
            app.fails(method, other.clone(), DENIED).await;
        }
        for method in ["v3electionpb.Election/Proclaim", "v3electionpb.Election/Resign"] {
            app.ok(method, json!({"leader": won["leader"]})).await;
            app.fails(method, json!({"leader": theirs["leader"]}), DENIED).await;
        }
        app.fails("v3lockpb.Lock/Lock", other, DENIED).await;
        app.fails("v3lockpb.Lock/Unlock", json!({"key": theirs["leader"]["key"]}), DENIED).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_calls_of_a_removed_user_end_on_another_host() {
    both_ways(2, async |cluster, Users { way, admin, app, .. }| {
        let elsewhere = Caller::new(way, &cluster.members[1]);
        let elsewhere = elsewhere.with_token(&cluster.members[1].add_user("other", &["admin"], &[]).await);
        for (owner, lease) in [(&admin, 1), (&app, 2)] {
            owner.ok("Lease/LeaseGrant", json!({"ID": lease, "TTL": 600})).await;
        }
        let mut watching = app.open("Watch/Watch", &[watch(key("app/a"))]).await;
        let mut renewing = app.open("Lease/LeaseKeepAlive", &[json!({"ID": 2})]).await;
        watching.message().await;
        renewing.message().await;
        let lock = |lease| json!({"name": bytes("app/job"), "lease": lease});
        admin.ok("v3lockpb.Lock/Lock", lock(1)).await;
        let line_has =
            async |count: &str| admin.ok("KV/Range", range("app/job/", "app/job0")).await["count"] == count;
        let remove = async {
            until("the user waits for the lock", async || line_has("2").await).await;
            elsewhere.ok("Auth/UserDelete", json!({"name": "app"})).await;
        };
        // With this code, the Go client logs in again and resumes.
        let ended = (Code::Unavailable, INVALID_TOKEN.1);
        tokio::join!(app.fails("v3lockpb.Lock/Lock", lock(2), ended), remove);
        for mut stream in [watching, renewing] {
            let last = (way == Way::Grpc).then(|| Err((ended.0, format!("etcdserver: {}", ended.1))));
            assert_eq!(stream.next().await, last);
        }
        until("the user has left the line", async || line_has("1").await).await;
        app.fails("KV/Range", key("app/a"), INVALID_TOKEN).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_keys_of_a_lease_are_checked_even_if_one_response_cannot_list_them() {
    let cluster = Cluster::secured(1).await;
    let host = &cluster.members[0];
    let caller = Caller::new(Way::Grpc, host);
    let admin = caller.with_token(&host.add_user("admin", &["admin"], &[]).await);
    let app =
        caller.with_token(&host.add_user("app", &["key-writer"], &[GrantTarget::key_prefix(b"app/")]).await);

    admin.ok("Lease/LeaseGrant", json!({"ID": 7, "TTL": 600})).await;
    for number in 0..16 {
        admin.ok("KV/Put", leased(&format!("app/{number}{}", "x".repeat(1 << 20)), 7)).await;
    }
    app.ok("KV/Put", leased("app/own", 7)).await;

    admin.ok("KV/Put", leased("other", 7)).await;
    app.fails("KV/Put", leased("app/own", 7), DENIED).await;
    app.fails("Lease/LeaseRevoke", json!({"ID": 7}), DENIED).await;
    cluster.stop();
}
