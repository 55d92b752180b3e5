//! The secured cluster and its tenants. All calls go to its first host.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};
use z4_client::{Client, ClientBuilder, ClientTls, NewUser, UserRole};
use z4_proto::v1::{Target, target};
use z4_testkit::{Servers, https, isolate};

use crate::tools;

/// How long a call may take, even on a busy machine.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct TenantCluster {
    pub(super) servers: Servers,
    pub(super) tls: ClientTls,
    /// The tenant `shop`, which must not be disturbed.
    pub(super) victim: Tenant,
    pub(super) admin: Tenant,
    z4t: PathBuf,
}

/// A user. The names of its queues and keys begin with its own and a slash.
#[derive(Clone, Default)]
pub(super) struct Tenant {
    pub(super) name: &'static str,
    pub(super) token: String,
}

/// The tasks that keep up an attack until this is dropped.
pub(super) type OngoingAttack = JoinSet<()>;

/// Returns an attack that only keeps something open.
pub(super) fn holding(open: impl Send + 'static) -> OngoingAttack {
    OngoingAttack::from_iter([async move {
        let _open = open;
        std::future::pending().await
    }])
}

impl TenantCluster {
    pub(super) async fn start(programs: &Path) -> Result<Self> {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;

        // Only a host that forms a cluster alone draws its id, which one attack needs.
        let mut servers = Servers::unformed(&std::env::temp_dir(), 3, || Command::new(programs.join("z4")))?;
        let tls = ClientTls { hashes: vec![servers.secure()?.ca_hash()], ..ClientTls::default() };
        servers[0].set("Z4_BOOTSTRAP_CLUSTER", "true");
        servers.iter_mut().try_for_each(|server| server.start())?;
        servers[0].serving(z4_testkit::TIMEOUT).await?;
        for other in &servers[1..] {
            servers[0].admin().add_peer(&other.id, &other.peer.address()).await?;
        }

        let roles = vec![UserRole { role: "admin".into(), scope: Vec::new() }];
        let boss = servers[0]
            .admin()
            .create_user(NewUser { name: "boss".into(), roles, ..Default::default() })
            .await?;
        let admin = Tenant { name: "boss", token: boss.token };
        let scene = Self { servers, tls, victim: Tenant::default(), admin, z4t: programs.join("z4t") };
        Ok(Self { victim: scene.add_tenant("shop", Some("admin")).await?, ..scene })
    }

    pub(super) async fn add_tenant(&self, name: &'static str, role: Option<&str>) -> Result<Tenant> {
        let queues = target::Kind::Queues(format!("{name}/*"));
        let keys = target::Kind::KeyPrefix(format!("{name}/").into());
        let scope = [queues, keys].map(|kind| Target { kind: Some(kind), ..Target::default() }).into();
        let roles = Vec::from_iter(role.map(|role| UserRole { role: role.into(), scope }));
        let user = NewUser { name: name.into(), roles, ..Default::default() };
        Ok(Tenant { name, token: self.client(&self.admin)?.create_user(user).await?.token })
    }

    pub(super) fn builder(&self, user: &Tenant) -> ClientBuilder {
        let builder = Client::builder([self.servers[0].service.address()]);
        builder.tls(self.tls.clone()).token(&user.token).timeout(CALL_TIMEOUT)
    }

    pub(super) fn client(&self, user: &Tenant) -> Result<Client> {
        Ok(self.builder(user).build()?)
    }

    /// Returns a new connection for calls without retries, which would hide a refusal.
    pub(super) fn channel(&self) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.servers[0].service.address()))?;
        Ok(z4_proto::gather::secured_channel(&endpoint, &self.tls))
    }

    /// Returns a page of the dashboard.
    pub(super) async fn page(&self, user: &Tenant, request: &str) -> Result<String> {
        let login = format!("Authorization: Bearer {}", user.token);
        let (status, page) =
            https(&self.tls, &self.servers[0].metrics.address(), request, &[&login], "").await?;
        ensure!(status == 200, "{request} has the status {status} for {}", user.name);
        Ok(page)
    }

    /// Runs `z4t` as the admin.
    pub(super) async fn z4t(&self, words: &str) -> Result<String> {
        let url = format!(
            "z4://{}@{}?ca={}",
            self.admin.token,
            self.servers[0].service.address(),
            self.tls.hashes[0]
        );
        let mut command = Command::new(&self.z4t);
        isolate(&mut command).env("Z4_URL", url).current_dir(self.servers.folder());
        tools::with_words(command, words).await
    }
}

impl Tenant {
    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.parse().expect("a token is ASCII"));
        request
    }
}
