//! Secured servers: who gets in through each port, what happens when secrets and certificates change, and what is never
//! shown.
//!
//! # Not here
//! - The SQL port, whose TLS begins inside its own protocol: `z4-mysql`. What users may do: `z4-api` and `z4-etcd`.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use z4_client::{Client, NewTask, NewUser, UserRole};
use z4_net::{ClientTls, ClusterSecret, SecretSource};

use z4_testkit::{Servers, TIMEOUT, http, https, until};

pub(crate) fn secured(count: usize) -> Servers {
    z4_testkit::begin_test();
    let mut servers =
        Servers::new(&std::env::temp_dir(), count, || Command::new(crate::Z4)).expect("a folder");
    servers.secure().expect("writes the secret");
    servers
}

pub(crate) fn secret_of(servers: &Servers) -> ClusterSecret {
    ClusterSecret::read_all(&SecretSource::File(servers.secret_file())).expect("reads").remove(0)
}

pub(crate) async fn add_user(admin: &Client, name: &str, role: &str) -> String {
    let roles = vec![UserRole { role: role.into(), scope: Vec::new() }];
    admin
        .create_user(NewUser { name: name.into(), roles, ..Default::default() })
        .await
        .expect("is created")
        .token
}

/// Replaces a file in one step, as Kubernetes does.
fn replace(file: &Path, text: &str) {
    let new = file.with_extension("new");
    std::fs::write(&new, text).and_then(|()| std::fs::rename(new, file)).expect("writes");
}

/// Returns the metric `name` of a server, or an error if it refuses us.
async fn metric(address: &str, tls: &ClientTls, token: &str, name: &str) -> anyhow::Result<u64> {
    let (_, page) =
        https(tls, address, "GET /metrics", &[&format!("Authorization: Bearer {token}")], "").await?;
    let values = page
        .lines()
        .filter(|line| line.starts_with(name))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    Ok(values.sum())
}

/// Returns what a client is told by each door: the answer, or why it has failed.
async fn answers(
    servers: &Servers,
    machine: &str,
    tls: Option<&ClientTls>,
    token: &str,
) -> Vec<(&'static str, String)> {
    let [service, metrics] =
        [&servers[0].service, &servers[0].metrics].map(|port| format!("{machine}:{}", port.number()));
    let mut builder = Client::builder([&service]).fail_fast(true);
    if let Some(tls) = tls {
        builder =
            if token.is_empty() { builder.tls(tls.clone()) } else { builder.tls(tls.clone()).token(token) };
    }
    let client = builder.build().expect("is valid");
    let mut all = vec![(
        "grpc",
        client.diagnostic().await.map_or_else(|error| error.to_string(), |_| "allowed".into()),
    )];
    let header = format!("Authorization: Bearer {token}");
    let headers = Vec::from_iter((!token.is_empty()).then_some(&*header));
    for (door, address, request) in [
        ("metrics", &metrics, "GET /metrics"),
        ("metrics", &service, "GET /metrics"),
        ("etcd", &service, "POST /v3/kv/range"),
    ] {
        let answer = match tls {
            Some(tls) => https(tls, address, request, &headers, r#"{"key":"YQ=="}"#).await,
            None => http(address, request, &headers, r#"{"key":"YQ=="}"#).await,
        };
        all.push((
            door,
            answer.map_or_else(
                |error| format!("{error:#}"),
                |(status, text)| if status == 200 { "allowed".into() } else { text },
            ),
        ));
    }
    all
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2, which only Linux has by default")]
async fn each_port_refuses_each_kind_of_wrong_client_and_says_why() {
    let mut servers = secured(1);
    // So that the server can be reached under an address that its certificate does not have.
    servers[0].set("Z4_BIND_ADDR", "0.0.0.0");
    servers.start().await.expect("starts");
    let (admin, secret, other) = (servers[0].patient_admin(), secret_of(&servers), ClusterSecret::generate());
    let (boss, weak, gone) = (
        add_user(&admin, "boss", "admin").await,
        add_user(&admin, "weak", "producer").await,
        add_user(&admin, "gone", "admin").await,
    );
    admin.remove_user("gone").await.expect("is removed");

    let trusting = |secret: &ClusterSecret| ClientTls {
        ca: Some(SecretSource::Text(secret.ca_pem())),
        ..ClientTls::default()
    };
    let showing = |signer: &ClusterSecret, name, days| {
        let made = signer.user_certificate(name, days);
        ClientTls {
            certificate: Some((SecretSource::Text(made.certificate), SecretSource::Text(made.key))),
            ..trusting(&secret)
        }
    };
    let (good, here) = (trusting(&secret), "127.0.0.1");
    // The last column is for clients of etcd, which compare texts.
    let matrix = [
        ("a token", here, Some(good.clone()), &*boss, "allowed", None),
        ("a certificate", here, Some(showing(&secret, "boss", 1)), "", "allowed", None),
        ("no TLS", here, None, &boss, "requires TLS", None),
        ("a wrong CA for the server", here, Some(trusting(&other)), &boss, "CA that is not trusted", None),
        (
            "a wrong CA for the client",
            here,
            Some(showing(&other, "boss", 1)),
            "",
            "rejected our certificate",
            None,
        ),
        ("an expired certificate", here, Some(showing(&secret, "boss", 0)), "", "has expired", None),
        ("a wrong name of the server", "127.0.0.2", Some(good.clone()), &boss, "not valid for name", None),
        (
            "a name like a user's",
            here,
            Some(showing(&secret, "Boss ", 1)),
            "",
            "not a known user",
            Some("invalid auth token"),
        ),
        ("no token", here, Some(good.clone()), "", "has no token", Some("user name is empty")),
        ("a removed user", here, Some(good.clone()), &gone, "user was removed", Some("invalid auth token")),
        (
            "a role without the verb",
            here,
            Some(good.clone()),
            &weak,
            "allows `monitor`",
            Some("permission denied"),
        ),
    ];
    let mut wrong = Vec::new();
    for (case, machine, tls, token, expected, for_etcd) in matrix {
        for (door, answer) in answers(&servers, machine, tls.as_ref(), token).await {
            let expected = for_etcd.filter(|_| door == "etcd").unwrap_or(expected);
            wrong.extend((!answer.contains(expected)).then(|| format!("{case}, {door}: {answer}")));
        }
        // None of these clients is a host, so none gets as far as a hello.
        let peers = servers[0]
            .log()
            .lines()
            .find_map(|line| Some(line.split_once(r#""peers":"0.0.0.0:"#)?.1.split('"').next()?.to_owned()));
        let peers = format!("{machine}:{}", peers.expect("the port is logged"));
        let stream = match &tls {
            Some(tls) => tls.dial(&peers, &[b"z4-peer"], TIMEOUT).await,
            None => z4_net::dial(&peers, TIMEOUT).await,
        };
        if let Ok(mut stream) = stream {
            let (_, mut answer) = (stream.write_all(b"z4peer").await, Vec::new());
            let is_refused = stream.read_to_end(&mut answer).await.is_err() || answer.first() == Some(&21);
            wrong.extend((!is_refused).then(|| format!("{case}, peer port: {answer:?}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    for path in ["GET /healthz", "GET /readyz"] {
        assert_eq!(http(&servers[0].metrics.address(), path, &[], "").await.expect("answers").0, 200);
        assert_eq!(https(&good, &servers[0].metrics.address(), path, &[], "").await.expect("answers").0, 200);
    }
    let (_, page) = https(
        &good,
        &servers[0].metrics.address(),
        "GET /metrics",
        &[&format!("Authorization: Bearer {boss}")],
        "",
    )
    .await
    .expect("answers");
    let shown = [
        servers[0].log(),
        page,
        admin.diagnostic().await.expect("answers"),
        format!("{:?}", admin.list_cluster_changes(0, 0).await),
    ];
    assert!(
        shown[0].contains("refused a call")
            && shown[1].contains(r#"z4_calls_denied_total{verb="monitor",on="cluster"} 3"#)
    );
    for hidden in [&boss, &weak, &gone, &secret.reveal()] {
        assert!(!shown.iter().any(|text| text.contains(&hidden[12..40])));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secured_data_is_not_served_without_the_secret() -> anyhow::Result<()> {
    let mut servers = secured(1);
    servers.start().await?;
    let address = servers[0].metrics.address();
    let is_open =
        async || http(&address, "GET /metrics", &[], "").await.is_ok_and(|(status, _)| status == 200);

    // After a kill, no checkpoint says that the host was secured.
    let server = &mut servers[0];
    server.kill()?;
    server.command.env_remove("Z4_CLUSTER_SECRET_FILE").env("Z4_INSECURE", "true");
    server.start()?;
    until("it ends or serves", async || server.check().is_err() || is_open().await).await;
    assert!(server.log().contains("has the data of a secured host"), "{}", server.log_tail());
    assert!(!server.wait()?.success());

    server.set("Z4_ALLOW_ANONYMOUS", "true");
    server.start()?;
    until("it serves on purpose", is_open).await;
    Ok(())
}

#[test]
fn wrong_settings_are_explained_and_never_show_a_secret() {
    let secret =
        String::from_utf8(Command::new(crate::Z4).args(["secret", "new"]).output().expect("runs").stdout)
            .expect("is text");
    let (secret, cut) = (secret.trim(), &secret[..200]);
    for (variables, code, expected) in [
        (&[("Z4_CLUSTER_SECRET", secret), ("Z4_BIND_ADDR", "0.0.0.0")][..], 0, "(hidden)"),
        (&[("Z4_BIND_ADDR", "0.0.0.0")], 2, "z4 secret new > z4.secret"),
        (&[("Z4_BIND_ADDR", "0.0.0.0"), ("Z4_ALLOW_ANONYMOUS", "true")], 2, "Z4_INSECURE=true"),
        (&[("Z4_BIND_ADDR", "0.0.0.0"), ("Z4_INSECURE", "true")], 0, "insecure"),
        (&[], 0, "the configuration is valid"),
        (&[("Z4_INITIAL_PEERS", "a=localhost:6356")], 0, r#""source": "initial_peers""#),
        (&[("Z4_CLUSTER_SECRET", cut)], 2, "it is damaged"),
        (&[("Z4_CLUSTER_SECRET_FILE", secret)], 2, "put it in a file"),
        (&[("Z4_CLUSTER_SECRET_FILE", "/nowhere")], 2, "cluster secret in /nowhere"),
        (&[("Z4_CLUSTER_SECERT", secret)], 2, "Z4_CLUSTER_SECRET"),
        (&[("Z4_TLS_CERT", "a.crt")], 2, "Z4_TLS_KEY"),
        (&[("Z4_SQL_USERS", "users")], 2, "z4t user create"),
    ] {
        let mut command = Command::new(crate::Z4);
        command.env_clear().envs(variables.iter().copied()).args([
            "server",
            "--peer-id",
            "a",
            "--check-config",
        ]);
        let output = command.output().expect("runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.code() == Some(code) && text.contains(expected) && !text.contains(&secret[12..40]),
            "{text}"
        );
    }
}

/// Pushes through all hosts, over old and new connections, while `work` runs. Each push must succeed.
async fn under_load(servers: &Servers, tls: &ClientTls, token: &str, work: impl AsyncFnOnce(&AtomicU64)) {
    let (pushed, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    let connect = |address: String| {
        Client::builder([address]).tls(tls.clone()).token(token).timeout(TIMEOUT).build().expect("is valid")
    };
    let load = async {
        let old: Vec<_> = servers.addresses().into_iter().map(connect).collect();
        while !is_done.load(Relaxed) {
            for client in old.iter().cloned().chain(servers.addresses().into_iter().map(connect)) {
                client.create("mail", NewTask::new("")).await.expect("no push fails");
            }
            pushed.fetch_add(2 * old.len() as u64, Relaxed);
        }
        assert_eq!(old[0].queue_stats("mail").await.expect("counts").waiting, pushed.load(Relaxed));
    };
    tokio::join!(load, async {
        work(&pushed).await;
        is_done.store(true, Relaxed);
    });
}

/// Waits until the load has made two more rounds.
async fn goes_on(pushed: &AtomicU64) {
    let before = pushed.load(Relaxed);
    until("more pushes", async || pushed.load(Relaxed) >= before + 12).await;
}

/// Waits until a server tells clients to trust exactly `cas`.
async fn until_it_offers(address: &str, tls: &ClientTls, cas: &str) {
    until("the server has read its files", async || {
        https(tls, address, "GET /ca.pem", &[], "").await.map(|(_, text)| text == cas)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_is_replaced_host_by_host_without_a_failed_push() {
    let mut servers = secured(3);
    let (old, new) = (secret_of(&servers), ClusterSecret::generate());
    let files =
        Vec::from_iter(servers.iter().map(|server| servers.folder().join(format!("{}.secret", server.id))));
    for (server, file) in servers.iter_mut().zip(&files) {
        replace(file, &old.reveal());
        server.set("Z4_CLUSTER_SECRET_FILE", file);
    }
    servers.start().await.expect("starts");
    let (admin, tls) = (
        servers[0].admin(),
        ClientTls { hashes: vec![old.ca_hash(), new.ca_hash()], ..ClientTls::default() },
    );
    let token = add_user(&admin, "web", "admin").await;

    under_load(&servers, &tls, &token, async |pushed| {
        for secrets in [&[&old, &new][..], &[&new, &old], &[&new]] {
            for (server, file) in servers.iter().zip(&files) {
                replace(file, &String::from_iter(secrets.iter().map(|secret| secret.reveal() + "\n")));
                until_it_offers(
                    &server.service.address(),
                    &tls,
                    &String::from_iter(secrets.iter().map(|secret| secret.ca_pem())),
                )
                .await;
                goes_on(pushed).await;
            }
        }
    })
    .await;
    assert!(
        admin.list_users().await.is_err(),
        "the old secret is worth nothing, even on a connection that was open"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_ca_are_replaced_without_a_failed_push() {
    z4_testkit::begin_test();
    let new_ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("is valid")
    };
    let issue = |ca: &CertifiedIssuer<'_, KeyPair>| {
        let (mut params, key) = (
            CertificateParams::new(["127.0.0.1".into()]).expect("a name"),
            KeyPair::generate().expect("a key"),
        );
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        (
            pem("CERTIFICATE", params.signed_by(&key, ca).expect("is valid").der()),
            pem("PRIVATE KEY", key.serialized_der()),
        )
    };
    let (old, new) = (new_ca("old"), new_ca("new"));
    let [old_pem, new_pem] = [&old, &new].map(|ca| pem("CERTIFICATE", ca.der()));
    let mut servers = Servers::new(&std::env::temp_dir(), 3, || Command::new(crate::Z4)).expect("a folder");
    let folder = servers.folder().to_owned();
    let file = |id: &str, name: &str| folder.join(format!("{id}.{name}"));
    for server in servers.iter_mut() {
        let (certificate, key) = issue(&old);
        for (name, text) in [("CERT", certificate), ("KEY", key), ("CA", old_pem.clone())] {
            let file = file(&server.id, name);
            replace(&file, &text);
            server.set(&format!("Z4_TLS_{name}"), file);
        }
        server.start().expect("starts");
    }
    let both = old_pem + &new_pem;
    let tls = ClientTls { ca: Some(SecretSource::Text(both.clone())), ..ClientTls::default() };
    let as_host = ClientTls {
        certificate: Some((
            SecretSource::File(file("peer1", "CERT")),
            SecretSource::File(file("peer1", "KEY")),
        )),
        ..tls.clone()
    };
    let admin = Client::builder(servers.addresses()).tls(as_host).timeout(TIMEOUT).build().expect("is valid");
    until("the cluster is formed", async || admin.list_queues(1, "").await.map(Some)).await;
    let token = add_user(&admin, "web", "admin").await;

    under_load(&servers, &tls, &token, async |pushed| {
        for server in servers.iter() {
            replace(&file(&server.id, "CA"), &both);
            until_it_offers(&server.service.address(), &tls, &both).await;
        }
        for server in servers.iter() {
            let (certificate, key) = issue(&new);
            for (name, text, is_broken) in [("CERT", certificate, 1), ("KEY", key, 0)] {
                replace(&file(&server.id, name), &text);
                let broken =
                    async || metric(&server.metrics.address(), &tls, &token, "z4_tls_files_broken").await;
                until("the files are read", async || broken().await.map(|value| value == is_broken)).await;
                goes_on(pushed).await;
            }
        }
        for server in servers.iter() {
            replace(&file(&server.id, "CA"), &new_pem);
            until_it_offers(&server.service.address(), &tls, &new_pem).await;
            goes_on(pushed).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_unfinished_handshakes_and_wrong_tokens_cost_a_healthy_client_nothing() {
    z4_testkit::begin_exclusive_test();
    let mut servers = secured(1);
    servers.start().await.expect("starts");
    let (token, tls) = (
        add_user(&servers[0].patient_admin(), "web", "admin").await,
        ClientTls { hashes: vec![secret_of(&servers).ca_hash()], ..ClientTls::default() },
    );
    let connect = |token: &str| {
        Client::builder(servers.addresses())
            .tls(tls.clone())
            .token(token)
            .fail_fast(true)
            .timeout(TIMEOUT)
            .build()
            .expect("is valid")
    };
    let (mut stream, guesser) = (
        connect(&token).pull(z4_client::PullOptions::new("mail")).await.expect("opens"),
        connect("z4token_0"),
    );
    z4_env::platform::raise_open_files_limit().expect("may be raised");

    let mut unfinished = Vec::new();
    for round in 0..30 {
        for port in [&servers[0].service, &servers[0].metrics].into_iter().cycle().take(200) {
            let mut socket = z4_net::dial(&port.address(), TIMEOUT).await.expect("connects");
            socket.write_all(&[22, 3, 1, 2, 0, 1]).await.expect("begins a handshake");
            unfinished.push(socket);
        }
        for _ in 0..100 {
            assert_eq!(
                guesser.ping().await.expect_err("is refused").reason(),
                z4_proto::reason::LOGIN_FAILED
            );
        }
        let id = connect(&token)
            .create("mail", NewTask::new(""))
            .await
            .unwrap_or_else(|error| panic!("round {round}: {error}"));
        let batch = stream.next_batch().await.expect("the stream is still open").expect("has a task");
        assert_eq!(batch[0].id, id);
        stream.ack_batch(&batch).await.expect("acks");
    }
    assert!(
        metric(&servers[0].metrics.address(), &tls, &token, "z4_logins_refused_total")
            .await
            .expect("answers")
            >= 3_000
    );
    let lines = servers[0].log().lines().count();
    assert!(lines < 300, "the log has {lines} lines");
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
