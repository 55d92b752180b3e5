//! Tests that no user can take a whole pool (P18), through the real doors of two hosts.
//!
//! A new pool does not compile until [`User::needs`] has a call that needs it. Calls go to a follower, so a pool of the
//! leader passes only if the user is forwarded too.

use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use z4_client::{Client, ListTasks, NewTask, NewUser, QueuePatch, UserRole, WatchEvents};
use z4_host::{ClaimPurpose, Config, Host, PoolKind, PoolPermit, RetryBackoff};
use z4_net::{ClientTls, ClusterSecret, Listener, RemotePeer, SecretSource, TlsIdentity};
use z4_proto::etcd::watch_client::WatchClient;
use z4_proto::etcd::watch_request::RequestUnion;
use z4_proto::etcd::{WatchCreateRequest, WatchRequest};
use z4_proto::v1::workers_client::WorkersClient;
use z4_proto::v1::{WorkRequest, work_request};
use z4_service::{Service, Session, with_keys, with_tasks};
use z4_testkit::{ReservedPort, TIMEOUT, https, until};
use z4_types::{ClusterVersion, ShardId, TaskId};

const ROLES: [&str; 4] = ["viewer", "producer", "consumer", "key-reader"];

struct Cluster {
    hosts: Vec<Served>,
    tls: ClientTls,
    admin: Client,
    _stop: watch::Sender<bool>,
    _folder: tempfile::TempDir,
}

struct Served {
    service: Service,
    address: String,
    http_address: String,
    _host: Host,
}

struct User<'a> {
    cluster: &'a Cluster,
    token: String,
    session: Session,
}

#[tokio::test(flavor = "multi_thread")]
async fn p18_while_one_user_holds_its_share_of_a_pool_another_one_works() {
    let cluster = Cluster::start(2).await;
    let greedy = cluster.add_user("greedy").await;
    let neighbour = cluster.add_user("neighbour").await;
    cluster.admin.create_queue("mail", QueuePatch::new().events_kept(10)).await.expect("is created");
    let task = cluster.admin.create("mail", NewTask::new("x")).await.expect("is pushed");

    for &kind in PoolKind::ALL {
        let pools = || cluster.hosts.iter().map(|host| host.service.pool(kind));
        let refusals: u64 = pools().map(|pool| pool.refusals()).sum();
        let mut held = Vec::new();
        let is_stopped = async || {
            // What an earlier call gives back is taken as well.
            held.extend(greedy.fill(kind));
            pools().map(|pool| pool.refusals() + pool.waiting() as u64).sum::<u64>() > refusals
        };
        let calling = async {
            loop {
                drop(greedy.needs(kind, task).await);
                tokio::task::yield_now().await;
            }
        };
        let what = format!("{kind:?} stops the greedy user");
        tokio::select! {
            biased;
            () = until(&what, is_stopped) => {}
            () = calling => {}
        }

        let what = format!("{kind:?} serves the neighbour");
        until(&what, async || neighbour.needs(kind, task).await.map(Some)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acks_and_admins_get_through_when_many_users_have_filled_all_pools() {
    let cluster = Cluster::start(1).await;
    let worker = cluster.add_user("worker").await;
    cluster.admin.create("mail", NewTask::new("x")).await.expect("is pushed");
    let task = cluster.admin.lease(z4_client::LeaseOptions::one("mail")).await.expect("is leased").remove(0);

    let _all = Vec::from_iter(PoolKind::ALL.iter().map(|kind| {
        let pool = cluster.hosts[0].service.pool(*kind);
        let mut held = pool.nothing(z4_host::PoolClaim::NO_USER.to(ClaimPurpose::Load));
        held.force(pool.size());
        held
    }));
    let refusal =
        worker.post("Tasks/CreateTask", r#"{"queue":"mail","task":{}}"#).await.expect_err("is refused");
    assert!(refusal.to_string().contains("pool `calls`"), "{refusal}");

    let ack = format!(r#"{{"settlements":[{{"id":"{}","token":"{}","ack":{{}}}}]}}"#, task.id, task.token.0);
    worker.post("Tasks/Settle", &ack).await.expect("has a reserve");
    let queue = cluster.admin.queue_stats("mail").await.expect("has a reserve");
    assert_eq!(queue.acked_total, 1);
    cluster.admin.sql("SELECT count(*) FROM tasks", false).await.expect("has a reserve");
    cluster.admin.remove_user("worker").await.expect("has a reserve");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_watchers_are_counted_until_their_stream_ends() {
    let cluster = Cluster::start(1).await;
    let user = cluster.add_user("reader").await;
    let refusal = user.watch_keys(100, 1 << 20).await.expect_err("that is more than a share");
    assert!(refusal.to_string().starts_with("watcher 47: etcdserver: too many watchers"), "{refusal}");
    until("all is given back", async || cluster.hosts[0].service.pool(PoolKind::KeyWatchers).used() == 0)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_to_the_http_port_do_not_close_one_that_has_logged_in() {
    let cluster = Cluster::start(1).await;
    let token = cluster.add_user("viewer").await.token;
    let address = &cluster.hosts[0].http_address;
    for path in ["/", "/metrics"] {
        let mut kept = cluster.tls.dial(address, &[b"http/1.1"], TIMEOUT).await.expect("connects");
        let request =
            format!("HEAD {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
        let mut ask = async || {
            kept.write_all(request.as_bytes()).await.expect("is open");
            let mut answer = Vec::new();
            while !answer.ends_with(b"\r\n\r\n") {
                answer.push(kept.read_u8().await.expect("is open"));
            }
            assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", answer.escape_ascii());
        };
        ask().await;

        let mut silent = Vec::new();
        for _ in 0..130 {
            silent.push(z4_net::dial(address, TIMEOUT).await.expect("connects"));
        }
        assert!(silent[0].read_u8().await.is_err(), "the oldest unauthenticated client is closed");
        ask().await;
    }
}

impl User<'_> {
    /// Makes a call that needs a part of this pool.
    async fn needs(&self, kind: PoolKind, task: TaskId) -> Result<()> {
        use PoolKind::*;
        let host = self.cluster.follower();
        let client =
            Client::builder([&host.address]).tls(self.cluster.tls.clone()).token(&self.token).build()?;
        let sql =
            async |statement| self.post("Sql/Query", &format!(r#"{{"statement":"{statement}"}}"#)).await;
        match kind {
            Calls | Requests | Inbox | Forwarded | Conversions => {
                let push = format!(r#"{{"queue":"mail","task":{{"payload":"{}"}}}}"#, "A".repeat(20_000));
                self.post("Tasks/CreateTask", &push).await
            }
            Connections | Streams | Consumers => self.post("Tasks/LeaseTasks", r#"{"queue":"empty"}"#).await,
            TaskWaits => self.post("Tasks/WaitTask", &format!(r#"{{"id":"{task}","wait":"0.1s"}}"#)).await,
            EventWaits => self.post("Events/ListEvents", r#"{"queue":"mail","wait":"0.1s"}"#).await,
            EventWatches => Ok(client.watch(WatchEvents::new("mail")).next().await.map(drop)?),
            ClusterWatches => Ok(client.watch_cluster(Some(0)).next().await.map(drop)?),
            StreamMemory => self.open_worker().await,
            KeyWatchers => self.watch_keys(1, 1).await,
            Views => {
                Ok(client.list(ListTasks { queue: "mail".into(), ..Default::default() }).await.map(drop)?)
            }
            Answers => self.request(&host.address, "GET /metrics", "").await,
            HttpConnections | Pages => self.request(&host.http_address, "GET /", "").await,
            SqlConnections | SqlThreads | SqlControl | SqlPages | SqlViews | SqlBuffers => {
                sql("SELECT id FROM all_tasks").await
            }

            // These would need an election, a MySQL client with TLS and a receiver, so they are asked below the doors.
            Waiting => Ok(self
                .session
                .call()
                .pause(&mut RetryBackoff::default(), z4_service::defect("too late"))
                .await?),
            SqlPrepared | Webhooks => Ok(self.session.take(kind, 1).map(drop)?),
        }
    }

    /// Takes the user's whole share on all hosts, without being refused.
    fn fill(&self, kind: PoolKind) -> impl Iterator<Item = PoolPermit> {
        self.cluster.hosts.iter().map(move |host| {
            let pool = host.service.pool(kind);
            let mut held = pool.nothing(self.session.claim());
            for amount in (0..32).rev().map(|bit| 1 << bit) {
                if pool.has_room(held.claim(), amount) {
                    held.force(amount);
                }
            }
            held
        })
    }

    async fn post(&self, method: &str, body: &str) -> Result<()> {
        self.request(&self.cluster.follower().address, &format!("POST /z4.v1.{method}"), body).await
    }

    async fn request(&self, address: &str, request: &str, body: &str) -> Result<()> {
        let headers = [&*format!("Authorization: Bearer {}", self.token), "Content-Type: application/json"];
        let (status, text) = https(&self.cluster.tls, address, request, &headers, body).await?;
        ensure!(status == 200, "{status}: {text}");
        Ok(())
    }

    async fn open_worker(&self) -> Result<()> {
        let open = work_request::Open { id: "worker".into(), epoch: 1, ..Default::default() };
        let first = WorkRequest { open: Some(open), ..Default::default() };
        let mut request = tonic::Request::new(stream::iter([first]).chain(stream::pending()));
        request.metadata_mut().insert("authorization", self.token.parse()?);

        let endpoint = format!("http://{}", self.cluster.follower().address).parse()?;
        let mut client = WorkersClient::new(z4_proto::gather::secured_channel(&endpoint, &self.cluster.tls));
        client.work(request).await?.into_inner().message().await?;
        Ok(())
    }

    /// Creates watchers on one stream.
    async fn watch_keys(&self, count: u8, key_bytes: usize) -> Result<()> {
        let create = move |number| {
            let create = WatchCreateRequest { key: vec![number; key_bytes].into(), ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let mut request = tonic::Request::new(stream::iter(1..=count).map(create));
        request.metadata_mut().insert("token", self.token.parse()?);

        let endpoint = format!("http://{}", self.cluster.follower().address).parse()?;
        let mut client = WatchClient::new(z4_proto::gather::secured_channel(&endpoint, &self.cluster.tls));
        let mut answers = client.watch(request).await?.into_inner();
        for number in 0..count {
            let answer = answers.message().await?.unwrap_or_default();
            ensure!(answer.created && !answer.canceled, "watcher {number}: {}", answer.cancel_reason);
        }
        Ok(())
    }
}

impl Cluster {
    async fn start(count: usize) -> Self {
        z4_testkit::begin_test();
        let folder = tempfile::tempdir().expect("a folder");
        let secret = ClusterSecret::generate();
        let file = folder.path().join("secret");
        std::fs::write(&file, secret.reveal()).expect("is written");

        let (stop, stopping) = watch::channel(false);
        let ports = Vec::from_iter((0..count).map(|_| ReservedPort::reserve()));
        let peers = Vec::from_iter(["a", "b"].into_iter().zip(ports.iter().map(ReservedPort::address)));
        let starts = peers.iter().map(|(name, address)| {
            let dir = folder.path().join(name);
            let config = match count {
                1 => Config::new(name, dir, "127.0.0.1:0"),
                _ => Config::new(name, dir, address).with_peers(peers.clone()),
            };
            Served::start(config.with_secret(&file).expect("is a secret"), stopping.clone())
        });
        let hosts = futures_util::future::join_all(starts).await;

        let as_admin = ClientTls { secrets: Some(SecretSource::File(file)), ..ClientTls::default() };
        let admin =
            Client::builder([&hosts[0].address]).tls(as_admin).timeout(TIMEOUT).build().expect("is valid");
        let tls = ClientTls { ca: Some(SecretSource::Text(secret.ca_pem())), ..ClientTls::default() };
        Self { hosts, tls, admin, _stop: stop, _folder: folder }
    }

    async fn add_user(&self, name: &str) -> User<'_> {
        let roles = ROLES.map(|role| UserRole { role: role.into(), scope: Vec::new() });
        let user = NewUser { name: name.into(), roles: roles.into(), ..Default::default() };
        let token = self.admin.create_user(user).await.expect("is created").token;
        let remote = RemotePeer { address: ([127, 0, 0, 1], 1).into(), proof: TlsIdentity::Nothing };
        let session = self.hosts[0].service.login(&remote, Some(token.as_bytes())).await.expect("logs in");
        User { cluster: self, token, session }
    }

    /// Returns a host that does not lead the tasks, or the only one.
    fn follower(&self) -> &Served {
        self.hosts.iter().find(|host| !host.service.handle().leads(ShardId(1))).unwrap_or(&self.hosts[0])
    }
}

impl Served {
    async fn start(config: Config, stopping: watch::Receiver<bool>) -> Self {
        let host = Host::start(with_keys(with_tasks(config, 1))).await.expect("starts");
        let service = Service::start(host.handle().clone(), stopping.clone());
        let doors = super::open(&service, z4_mysql::Config::default(), z4_kv::RevisionRetention::default());
        let listen = async || {
            let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
            (listener.local_addr().expect("is bound").to_string(), listener)
        };

        let (address, listener) = listen().await;
        tokio::spawn(doors.port.serve(listener));
        let (http_address, listener) = listen().await;
        tokio::spawn(z4_ops::serve(
            service.clone(),
            doors.more,
            doors.dashboard,
            Default::default(),
            listener,
            stopping,
        ));

        until("users are forwarded", async || host.handle().registry().has_version(ClusterVersion::SECOND))
            .await;
        Self { service, address, http_address, _host: host }
    }
}
