//! What Patroni and other users of etcd's JSON need from a cluster. `cargo xtask e2e` runs the programs themselves.

use std::process::Command;

use serde_json::{Value, json};
use z4_testkit::{Server, Servers, http, until};

async fn post(server: &Server, path: &str, request: impl ToString) -> Value {
    until(path, async || {
        let (status, body) =
            http(&server.service.address(), &format!("POST {path}"), &[], &request.to_string()).await?;
        anyhow::ensure!(status == 200, "{body}");
        Ok(Some(serde_json::from_str::<Value>(&body)?))
    })
    .await
}

/// Only one of the two hosts has a replica of the store.
#[tokio::test]
async fn every_host_answers_json_with_the_real_term_also_right_after_its_start() {
    z4_testkit::begin_test();
    let mut servers = Servers::new(&std::env::temp_dir(), 2, || Command::new(crate::Z4)).expect("a folder");
    servers.iter_mut().for_each(|server| server.set("Z4_REPLICATION", "1"));
    servers.start().await.expect("starts");
    let term = |answer: Value| {
        answer["header"]["raft_term"].as_str().expect("has one").parse::<u64>().expect("a number")
    };
    let before = term(post(&servers[0], "/v3/kv/put", json!({"key": "YQ==", "value": "Yg=="})).await);
    servers.iter_mut().for_each(|server| server.kill().expect("is killed"));
    servers.start().await.expect("starts");
    for server in servers.iter() {
        assert!(term(post(server, "/v3beta/kv/range", json!({"key": "YQ=="})).await) > before);
        assert!(term(post(server, "/v3/cluster/member/list", json!({})).await) > before);
        let status = post(server, "/v3/maintenance/status", json!({})).await;
        assert!(
            status["raftTerm"] == status["header"]["raft_term"] && status["raftIndex"].is_string(),
            "{status}"
        );

        let (address, watch) =
            (server.service.address(), r#"{"create_request":{"key":"YQ==","start_revision":1}}"#);
        until("a watch with its event", async || {
            let (_, lines) = http(&address, "POST /v3/watch", &["Grpc-Timeout: 500m"], watch).await?;
            anyhow::ensure!(lines.contains(r#""value":"Yg==""#), "{lines}");
            Ok(true)
        })
        .await;
        for probe in ["GET /livez", "GET /readyz", "GET /readyz/linearizable_read"] {
            until(probe, async || {
                http(&address, probe, &[], "").await.is_ok_and(|answer| answer == (200, "ok\n".into()))
            })
            .await;
        }
    }

    let id = post(&servers[1], "/v3/maintenance/status", json!({})).await["header"]["member_id"].clone();
    let url = format!("http://{}", servers[1].peer.address().replace("127.0.0.1", "localhost"));
    // In its first seconds, a host insists on the address that it was started with.
    until("the new address", async || {
        let updated =
            post(&servers[0], "/v3/cluster/member/update", json!({"ID": id, "peerURLs": [url]})).await;
        updated["members"][1]["peerURLs"] == json!([url])
    })
    .await;
}

#[tokio::test]
async fn a_range_of_more_than_15_mib_is_one_json_value() {
    let mut servers = crate::server("env");
    servers.start().await.expect("starts");
    for key in ["YQ==", "Yg==", "Yw==", "ZA==", "ZQ=="] {
        post(&servers[0], "/v3/kv/put", format!(r#"{{"key":"{key}","value":"{}"}}"#, "A".repeat(6 << 20)))
            .await;
    }
    for (limit, pairs, more) in [(0, 5, Value::Null), (4, 4, json!(true))] {
        let all =
            post(&servers[0], "/v3/kv/range", json!({"key": "YQ==", "range_end": "eg==", "limit": limit}))
                .await;
        assert_eq!(
            (all["kvs"].as_array().map(Vec::len), &all["count"], &all["more"]),
            (Some(pairs), &json!("5"), &more)
        );
    }
}
