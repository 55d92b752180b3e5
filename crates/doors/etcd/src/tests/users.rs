//! The service `Auth`, over gRPC and over the JSON gateway. `cargo xtask e2e secured` uses it with `etcdctl`.
//!
//! Tests with passwords run alone. Hashing a password takes about a second of CPU time, so on a busy machine a call
//! that competes with other tests' clusters can miss its deadline.

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use serde_json::json;
use tonic::Code;
use z4_testkit::{begin_exclusive_test, until};

use super::caller::{Caller, Way, bytes};
use super::client::Client;
use super::hosts::Cluster;
use super::rights::{DENIED, INVALID_TOKEN, Users, both_ways, key, watch};
use crate::pb;

const WRONG_PASSWORD: (Code, &str) =
    (Code::InvalidArgument, "authentication failed, invalid user ID or password");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_roles_are_managed_as_in_etcd() {
    both_ways(1, async |_, Users { way, admin, app, .. }| {
        let refused = async |method, request, text| {
            admin.fails(method, request, (Code::FailedPrecondition, text)).await
        };
        let root = json!({"name": "root", "options": {"no_password": true}});
        admin.ok("Auth/UserAdd", root.clone()).await;
        refused("Auth/UserAdd", root, "user name already exists").await;
        admin.ok("Auth/RoleAdd", json!({"name": "root"})).await;
        admin.ok("Auth/UserGrantRole", json!({"user": "root", "role": "root"})).await;
        admin.ok("Auth/AuthEnable", json!({})).await;
        assert_eq!(
            admin.call("Auth/AuthDisable", json!({})).await.expect_err("is refused").0,
            Code::FailedPrecondition
        );
        assert_eq!(app.ok("Auth/AuthStatus", json!({})).await["enabled"], true);
        assert_eq!(admin.ok("Auth/UserList", json!({})).await["users"], json!(["admin", "app", "root"]));
        let hashed = admin.call("Auth/UserAdd", json!({"name": "b", "hashedPassword": "x"})).await;
        assert!(hashed.expect_err("is refused").1.contains("send the password itself"));

        let (role, permission) = (json!({"role": "r"}), json!({"permType": "READWRITE", "key": bytes("k")}));
        refused("Auth/UserGrantRole", json!({"user": "app", "role": "r"}), "role name not found").await;
        admin.ok("Auth/RoleAdd", json!({"name": "r"})).await;
        refused("Auth/RoleAdd", json!({"name": "r"}), "role name already exists").await;
        admin.ok("Auth/RoleGrantPermission", json!({"name": "r", "perm": permission})).await;
        app.fails("Auth/RoleGet", role.clone(), DENIED).await;
        admin.ok("Auth/UserGrantRole", json!({"user": "app", "role": "r"})).await;
        assert_eq!(app.ok("Auth/RoleGet", role.clone()).await["perm"], json!([permission]));
        assert_eq!(app.ok("Auth/UserGet", json!({"name": "app"})).await["roles"], json!(["key-writer", "r"]));
        app.fails("Auth/UserGet", json!({"name": "root"}), DENIED).await;
        app.fails("Auth/UserGrantRole", json!({"user": "app", "role": "root"}), DENIED).await;

        let mut watching = app.open("Watch/Watch", &[watch(key("k"))]).await;
        assert_eq!(watching.message().await["canceled"], json!(null));
        let revoke = json!({"role": "r", "key": bytes("k")});
        admin.ok("Auth/RoleRevokePermission", revoke.clone()).await;
        let ended = watching.next().await.map(|last| last.expect_err("is no event").0);
        assert_eq!(ended, (way == Way::Grpc).then_some(Code::Unavailable));
        app.fails("KV/Range", key("k"), DENIED).await;
        refused("Auth/RoleRevokePermission", revoke, "permission is not granted to the role").await;
        let revoke = json!({"name": "app", "role": "r"});
        admin.ok("Auth/UserRevokeRole", revoke.clone()).await;
        refused("Auth/UserRevokeRole", revoke, "role is not granted to the user").await;
        admin.ok("Auth/RoleDelete", role.clone()).await;
        refused("Auth/RoleGet", role, "role name not found").await;
        refused("Auth/UserDelete", json!({"name": "b"}), "user name not found").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_password_works_on_every_host_until_the_password_changes() {
    begin_exclusive_test();
    both_ways(3, async |cluster, Users { way, unauthenticated, admin, .. }| {
        admin.ok("Auth/UserChangePassword", json!({"name": "app", "password": "first"})).await;
        let token = unauthenticated.log_in("app", "first").await.expect("is right");
        let app = Caller::new(way, &cluster.members[1]).with_token(&token);
        app.ok("KV/Put", key("app/a")).await;
        cluster.members[1].stop();
        cluster.members[1].start();
        let reads = async || app.call("KV/Range", key("app/a")).await.map(Some).map_err(|(_, text)| text);
        until("the token works after a restart", reads).await;

        let change = json!({"name": "app", "password": "second"});
        let changes = async || admin.call("Auth/UserChangePassword", change.clone()).await.ok();
        until("the password is changed", changes).await;
        unauthenticated.with_token(&token).fails("KV/Range", key("app/a"), INVALID_TOKEN).await;
        // The second user does not exist, and the third has no password.
        let wrong = [("app", "first"), ("ghost", "first"), ("admin", "")].map(|(name, password)| {
            unauthenticated.fails(
                "Auth/Authenticate",
                json!({"name": name, "password": password}),
                WRONG_PASSWORD,
            )
        });
        futures_util::future::join_all(wrong).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_passwords_do_not_delay_another_user() {
    const GUESSES: usize = 100;
    begin_exclusive_test();
    both_ways(1, async |_, Users { unauthenticated, admin, .. }| {
        for name in ["victim", "other"] {
            admin.ok("Auth/UserAdd", json!({"name": name, "password": "right"})).await;
        }
        let mut guesses: FuturesUnordered<_> =
            (0..GUESSES).map(|_| unauthenticated.log_in("victim", "wrong")).collect();
        // The first answer takes a second. By then the other guesses wait on the host.
        guesses.next().await.expect("there is one").expect_err("is wrong");
        tokio::select! {
            token = unauthenticated.log_in("other", "right") => drop(token.expect("is right")),
            _ = guesses.by_ref().take(GUESSES / 4).count() => panic!("the login waits behind the guesses"),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_can_be_prepared_before_the_cluster_has_a_secret() {
    begin_exclusive_test();
    let mut cluster = Cluster::start(1).await;
    let client = Client::new(&cluster.members[0].address());
    let root = pb::AuthUserAddRequest { name: "root".into(), password: "right".into(), ..Default::default() };
    client.ask::<pb::AuthUserAddResponse>("Auth/UserAdd", &root).await.expect("is added");
    let refused = client.call("Auth/AuthEnable", Default::default()).await.expect_err("is refused");
    assert!(refused.message().contains("z4 secret new"), "{refused}");

    let host = &mut cluster.members[0];
    host.stop();
    host.secure();
    host.start();
    let unauthenticated = Caller::new(Way::Grpc, host);
    until("root can log in", async || unauthenticated.log_in("root", "right").await.ok()).await;
    cluster.stop();
}
