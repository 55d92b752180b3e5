//! The settings with their types, as the server needs them.

#[cfg(feature = "oidc")]
mod oidc;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use z4_host::{Config, FOR_CLIENTS};
use z4_kv::RevisionRetention;
use z4_multiraft::LogMode;
use z4_net::{CertificateFiles, HostTls, SecretSource, TlsConfig, machine};
use z4_port::AllowedHostNames;
use z4_service::{with_keys, with_tasks};
use z4_types::{HostId, QueueName};

use super::error::Error;
use super::keys::{key, log_mode_name};
use super::resolve::ResolvedSettings;
use super::value::{Value, items, peers, queues};
use crate::server::Backups;

/// The APIs that share the service port. Other hosts look up the addresses of this host by these names.
const DOORS: [&str; 2] = ["api", z4_etcd::DOOR];

/// The settings of a server.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The configuration of the host.
    pub(crate) host: Config,
    /// The IP address to listen on.
    pub(crate) bind: IpAddr,
    /// Port for gRPC clients.
    pub(crate) service_port: u16,
    /// Port for HTTP: metrics and health checks.
    pub(crate) metrics_port: u16,
    /// The queues that always have a label of their own in the metrics.
    pub(crate) metrics_queues: Vec<QueueName>,
    /// The scheduled backups, if any.
    pub(crate) backups: Option<Backups>,
    /// The issuers for single sign-on, if any.
    #[cfg(feature = "oidc")]
    pub(crate) oidc: Option<z4_oidc::Config>,
    /// The outbox in PostgreSQL, if any.
    #[cfg(feature = "outbox")]
    pub(crate) outbox: Option<z4_outbox::Config>,
    /// The private addresses that webhooks may call.
    #[cfg(feature = "webhooks")]
    pub(crate) webhook_allow: z4_webhooks::AllowedAddresses,
    /// More names under which HTTP requests are answered, separated by commas.
    http_names: Option<String>,
    /// Port for other hosts.
    pub(crate) peer_port: u16,
    /// Port for MySQL clients.
    pub(crate) sql_port: u16,
    /// Whether somebody has chosen that port. If not, the host can do without it.
    pub(crate) needs_sql_port: bool,

    /// The limits of SQL statements.
    pub(crate) sql: z4_mysql::Config,
    /// Whether the address that other hosts should use was not configured, so that we have to find it ourselves.
    pub(crate) advertise_open: bool,
    /// Whether to log readable text at debug level, instead of JSON at info level.
    pub(crate) debug: bool,
    /// Whether a host that was removed joins again.
    pub(crate) rejoins: bool,
    /// The file that lists the hosts that the cluster should have.
    pub(crate) desired_hosts_file: Option<PathBuf>,
    /// Whether the host waits for permission to stop after a signal.
    pub(crate) stops_when_safe: bool,
    /// How long clients may resolve a restarted host to its previous address.
    pub(crate) dns_cache: std::time::Duration,
    /// How long the host goes on after a signal.
    pub(crate) stop_delay: std::time::Duration,
    /// Number of threads for network connections and requests.
    pub(crate) worker_threads: usize,
    /// How much history the key-value store keeps.
    pub(crate) retention: RevisionRetention,
}

impl Settings {
    /// Converts the configured values to the types that the server needs.
    ///
    /// # Errors
    /// If a required setting is missing, or two settings contradict each other.
    pub(crate) fn new(resolved: &ResolvedSettings) -> Result<Self, Error> {
        let read = Reader(resolved);
        let mut host = Config::single(&read.text("peer_id")?, std::path::Path::new(""));
        host.host = HostId(read.text("peer_id")?);
        host.cluster_name = read.text("cluster_name")?;
        host.advertise = read.text("peer_advertise_addr")?;
        host.bootstrap = read.bool("bootstrap_cluster")?;
        host.bootstrap_with_majority = read.bool("bootstrap_with_majority")?;
        host.awaits_restore = read.bool("await_restore")?;
        host.fork = read.optional("fork");
        host.assume_copied = read.bool("assume_copied")?;
        host.assume_moved = read.bool("assume_moved")?;
        host.initial_peers = peers(&read.optional("initial_peers").unwrap_or_default())
            .unwrap_or_default()
            .into_iter()
            .map(|(id, address)| (HostId(id.to_owned()), address.to_owned()))
            .collect();
        host.standby = read.bool("standby")?;
        host.join = read
            .optional("join")
            .map_or_else(Vec::new, |list| items(&list).into_iter().map(str::to_owned).collect());
        host.tags =
            read.optional("host_tags").and_then(|tags| z4_host::parse_tags(&tags).ok()).unwrap_or_default();
        if let Some(address) = read.optional("service_advertise_addr") {
            host.doors.extend(DOORS.map(|door| (door.to_owned(), address.clone())));
        }
        host.doors
            .extend(read.optional("client_advertise_addr").map(|address| (FOR_CLIENTS.to_owned(), address)));
        let own = host.initial_peers.iter().find(|(id, _)| *id == host.host);
        let mut advertise_open = resolved.is_default("peer_advertise_addr");
        if advertise_open && let Some((_, address)) = own {
            host.advertise.clone_from(address);
            advertise_open = false;
        }
        host.data_dir = PathBuf::from(read.text("db_data_dir")?);
        host.peer_dir = PathBuf::from(read.text("peer_data_dir")?);
        host = with_keys(with_tasks(host, u32::try_from(read.number("task_shards")?).unwrap_or(u32::MAX)));
        if resolved.0.contains_key("replication") {
            host.replication = u32::try_from(read.number("replication")?).unwrap_or(u32::MAX);
        }
        host.has_spare_cores = read.size("worker_threads")? > 2;
        host.log_mode = match read.text("log_mode")? {
            mode if mode == log_mode_name(LogMode::Inline) => LogMode::Inline,
            _ => LogMode::Thread,
        };
        host.sizes = host.sizes.with_memory(read.size_or("memory", super::memory::default_bytes())?);
        host.sizes.segment_bytes = read.number("log_segment_bytes")?;
        host.sizes.inbox_bytes = read.size_or("inbox_bytes", host.sizes.inbox_bytes)?;
        host.sizes.outbox_bytes = read.size_or("outbox_bytes", host.sizes.outbox_bytes)?;
        host.sizes.cache_bytes = read.size_or("cache_bytes", host.sizes.cache_bytes)?;
        host.sizes.driver.checkpoint_bytes = read.size("checkpoint_bytes")?;
        host.sizes.driver.stall_bytes = read.size("stall_bytes")?;
        if resolved.is_default("checkpoint_bytes") && resolved.is_default("stall_bytes") {
            super::memory::fit_working_set(&mut host.sizes, z4_env::platform::container_memory_bytes());
        }
        host.sizes.scrub_rate = read.number("scrub_rate")?;
        host.sizes.set_vacuum_interval(std::time::Duration::from_secs(read.number("vacuum_seconds")?));
        let (schedule, keep, key_file) = (
            read.text("backup_schedule")?.to_string(),
            read.size("backup_keep")?,
            read.optional("backup_key_file"),
        );
        let mut settings = Self {
            host,
            backups: read.optional("backup_to").map(|to| Backups { to, schedule, keep, key_file }),
            bind: read.text("bind_addr")?.parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            service_port: read.port("service_port")?,
            metrics_port: read.port("metrics_port")?,
            metrics_queues: read
                .optional("metrics_queues")
                .and_then(|list| queues(&list))
                .unwrap_or_default(),
            #[cfg(feature = "oidc")]
            oidc: oidc::config(&read)?,
            #[cfg(feature = "outbox")]
            outbox: outbox(&read)?,
            #[cfg(feature = "webhooks")]
            webhook_allow: read
                .optional("webhook_allow")
                .unwrap_or_default()
                .parse()
                .map_err(|why| Error::Together(format!("Z4_WEBHOOK_ALLOW: {why}")))?,
            http_names: read.optional("http_names"),
            peer_port: read.port("peer_port")?,
            sql_port: read.port("sql_port")?,
            needs_sql_port: !resolved.is_default("sql_port"),

            sql: z4_mysql::Config {
                threads: read.size("sql_threads")?,
                time_limit: std::time::Duration::from_secs(read.number("sql_seconds")?),
                memory_bytes: read.number("sql_memory_bytes")?,
                rows_read_max: read.number("sql_rows")?,
            },
            advertise_open,
            debug: read.bool("debug_logging_enabled")?,
            rejoins: read.bool("rejoin")?,
            desired_hosts_file: read.optional("desired_hosts_file").map(PathBuf::from),
            stops_when_safe: read.bool("stop_when_safe")?,
            dns_cache: std::time::Duration::from_secs(read.number("dns_cache_seconds")?),
            stop_delay: std::time::Duration::from_secs(read.number("stop_delay_seconds")?),
            worker_threads: read.size("worker_threads")?,
            retention: RevisionRetention {
                revisions: read.number("kv_history_revisions")?,
                age_ms: read.number("kv_history_seconds")? * 1_000,
            },
        };
        if advertise_open && !settings.bind.is_unspecified() {
            settings.host.advertise = SocketAddr::new(settings.bind, settings.peer_port).to_string();
        }
        settings.check()?;
        settings.check_advertised_ports(resolved)?;
        settings.host.tls = settings.tls(&read)?;
        settings.check_issuers(&read)?;
        settings.check_outbox(&read)?;
        settings.host.may_drop_security = read.bool("allow_anonymous")?;
        Ok(settings)
    }

    /// Reads the secret and the certificates. Without any, checks that only this machine can reach the host.
    fn tls(&self, read: &Reader<'_>) -> Result<Option<HostTls>, Error> {
        let (file, wrong) = (
            |name| read.optional(name).map(|path| SecretSource::File(path.into())),
            |what: &str| Error::Together(what.into()),
        );
        let secrets = match (read.value("cluster_secret"), file("cluster_secret_file")) {
            (Ok(_), Some(_)) => {
                return Err(wrong("Z4_CLUSTER_SECRET and Z4_CLUSTER_SECRET_FILE are both set; choose one"));
            }
            (Ok(Value::Secret(secret)), _) => Some(secret.clone()),
            (_, file) => file,
        };
        let files = match (file("tls_cert"), file("tls_key"), file("tls_ca")) {
            (Some(certificate), Some(key), ca) => Some(CertificateFiles { certificate, key, ca }),
            (None, None, None) => None,
            _ => return Err(wrong("your own certificate needs both Z4_TLS_CERT and Z4_TLS_KEY")),
        };
        if secrets.is_none() && files.is_none() {
            if self.bind.to_canonical().is_loopback() || read.bool("insecure")? {
                return Ok(None);
            }
            return Err(Error::Together(format!(
                "refusing to listen on {} without a cluster secret, because anyone who can reach a port would have full access. To secure it:\n\n  z4 secret new > z4.secret                  # once; copy the file to every host\n  export Z4_CLUSTER_SECRET_FILE=z4.secret\n\nIf your network already restricts access, set Z4_INSECURE=true",
                self.bind
            )));
        }

        let host = &self.host;
        let list = |name| {
            Vec::from_iter(
                read.optional(name).iter().flat_map(|names| items(names)).map(str::to_ascii_lowercase),
            )
        };
        let machines = |addresses: Vec<&String>| {
            addresses.into_iter().map(|address| machine(address).to_ascii_lowercase()).collect::<Vec<_>>()
        };
        let own = machines(host.doors.values().chain([&host.advertise]).collect());
        let bound = Vec::from_iter((!self.bind.is_unspecified()).then(|| self.bind.to_string()));
        let mut peers = machines(
            host.initial_peers
                .iter()
                .map(|peer| &peer.1)
                .chain(&host.join)
                .chain([&host.advertise])
                .collect(),
        );
        // Many certificates are also valid for loopback, so on a network that proves nothing.
        peers.retain(|name| {
            self.bind.is_loopback()
                || name != "localhost" && !name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        });
        let config = TlsConfig {
            host: host.host.0.clone(),
            secrets,
            sealing_secrets: file("sealing_secret_file"),
            names: [own, bound, list("http_names")].concat(),
            files,
            peer_names: [peers, list("tls_peer_names")].concat(),
            allows_anonymous: read.bool("allow_anonymous")?,
        };
        HostTls::open(config).map(Some).map_err(|invalid| wrong(&invalid.to_string()))
    }

    /// Checks that an issuer is not ignored. Whoever has set one believes that callers must log in.
    fn check_issuers(&self, read: &Reader<'_>) -> Result<(), Error> {
        let has_issuer = read.optional("oidc_issuer").or(read.optional("oidc_kubernetes_issuer")).is_some();
        if has_issuer && !cfg!(feature = "oidc") {
            return Err(Error::Together(
                "this build of z4 has no single sign-on; build it with the feature `oidc`".into(),
            ));
        }
        if has_issuer && self.host.tls.is_none() {
            return Err(Error::Together(
                "single sign-on needs a secured cluster; set Z4_CLUSTER_SECRET_FILE".into(),
            ));
        }
        Ok(())
    }

    fn check_outbox(&self, read: &Reader<'_>) -> Result<(), Error> {
        let has_user = read.optional("outbox_user").is_some();
        let problem = match read.value("outbox_url") {
            Ok(_) if !cfg!(feature = "outbox") => {
                "Z4_OUTBOX_URL is set, but this build of z4 has no outbox; build it with the feature `outbox`"
            }
            Ok(_) if self.host.tls.is_some() && !has_user => {
                "on a secured cluster, the outbox needs Z4_OUTBOX_USER; set it to a user that is allowed to push to the queues named in the outbox rows"
            }
            Err(_) if has_user || read.optional("outbox_password_file").is_some() => {
                "outbox settings are present, but no database is set; set Z4_OUTBOX_URL too"
            }
            _ => return Ok(()),
        };
        Err(Error::Together(problem.into()))
    }

    fn check(&self) -> Result<(), Error> {
        let sizes = &self.host.sizes.driver;
        if sizes.stall_bytes <= sizes.checkpoint_bytes {
            return Err(Error::Together(
                "stall_bytes must be larger than checkpoint_bytes, or writes would wait for every checkpoint"
                    .into(),
            ));
        }
        let ports = [
            ("service_port", self.service_port),
            ("metrics_port", self.metrics_port),
            ("peer_port", self.peer_port),
            ("sql_port", if self.needs_sql_port { self.sql_port } else { 0 }),
        ];
        for (at, (name, port)) in ports.iter().enumerate() {
            if let Some((other, _)) = ports[at + 1..].iter().find(|(_, other)| other == port && *port != 0) {
                return Err(Error::Together(format!(
                    "{name} and {other} are both {port}; choose different ports"
                )));
            }
        }
        self.check_beginning()
    }

    /// Checks that the settings name only one way for the host to get into a cluster, such as creating or joining one.
    fn check_beginning(&self) -> Result<(), Error> {
        let host = &self.host;
        let ways = [
            ("bootstrap_cluster", host.bootstrap),
            ("initial_peers", !host.initial_peers.is_empty()),
            ("join", !host.join.is_empty()),
        ];
        let given: Vec<&str> = ways.iter().filter(|(_, given)| *given).map(|(name, _)| *name).collect();
        if host.standby
            && let Some(way) = given.iter().find(|way| **way != "join")
        {
            return Err(Error::Together(format!(
                "standby and {way} are both set, but a standby cannot create a cluster; use join instead"
            )));
        }
        if given.len() > 1 {
            return Err(Error::Together(format!(
                "{} are both set, but they are mutually exclusive; choose one: bootstrap_cluster (create a \
                 cluster alone), initial_peers (create a cluster with other hosts) or join (join an \
                 existing cluster)",
                given.join(" and ")
            )));
        }
        if host.initial_peers.iter().any(|(id, _)| *id == host.host) {
            host.first_registry().map_err(|error| Error::Together(error.to_string()))?;
        }
        Ok(())
    }

    /// Checks that the host does not send others to a port on which it does not listen, unless somebody has said so.
    fn check_advertised_ports(&self, resolved: &ResolvedSettings) -> Result<(), Error> {
        let peers = (!self.advertise_open).then_some(&self.host.advertise);
        let source =
            if resolved.is_default("peer_advertise_addr") { "INITIAL_PEERS" } else { "PEER_ADVERTISE_ADDR" };
        let advertised = [
            (source, peers, "peer_port", self.peer_port),
            ("SERVICE_ADVERTISE_ADDR", self.host.doors.get(DOORS[0]), "service_port", self.service_port),
        ];
        for (source, address, key, port) in advertised {
            let named = address.and_then(|address| address.rsplit_once(':')?.1.parse::<u16>().ok());
            if let Some(named) = named.filter(|named| *named != port && resolved.is_default(key)) {
                let key = key.to_ascii_uppercase();
                return Err(Error::Together(format!(
                    "Z4_{source} names port {named} for this host, but the host is set to listen on {port}; set \
                     Z4_{key}={named}, or Z4_{key}={port} if the advertised port is forwarded to it"
                )));
            }
        }
        Ok(())
    }

    /// Returns the names under which HTTP requests are answered.
    pub(crate) fn host_names(&self) -> AllowedHostNames {
        let advertised = self.host.doors.values().chain([&self.host.advertise]).map(String::as_str);
        AllowedHostNames::new(advertised.chain(self.http_names.iter().flat_map(|names| names.split(','))))
    }

    /// Completes the addresses that were not configured, now that the ports are known.
    pub(crate) fn reached_at(&mut self, service_port: u16, peer_port: u16) {
        let name = |address: &str| address.rsplit_once(':').map_or("127.0.0.1", |(name, _)| name).to_owned();
        if self.advertise_open {
            self.host.advertise = format!("{}:{peer_port}", name(&self.host.advertise));
        }
        let address = format!("{}:{service_port}", name(&self.host.advertise));
        for door in DOORS {
            self.host.doors.entry(door.to_owned()).or_insert_with(|| address.clone());
        }
    }
}

#[cfg(feature = "outbox")]
fn outbox(read: &Reader<'_>) -> Result<Option<z4_outbox::Config>, Error> {
    let Ok(Value::Secret(SecretSource::Text(url))) = read.value("outbox_url") else { return Ok(None) };
    let database =
        z4_outbox::DatabaseConfig::new(url, read.optional("outbox_password_file").map(PathBuf::from))
            .map_err(|why| Error::Together(format!("Z4_OUTBOX_URL: {why}")))?;
    Ok(Some(z4_outbox::Config { database, user: read.optional("outbox_user"), is_dev: false }))
}

struct Reader<'a>(&'a ResolvedSettings);

impl Reader<'_> {
    fn value(&self, name: &str) -> Result<&Value, Error> {
        if let Some((value, _)) = self.0.0.get(name) {
            return Ok(value);
        }
        let key = key(name).expect("only keys of the table are read");
        Err(Error::Missing { variable: key.variable(), flag: key.flag(), help: key.help })
    }

    fn text(&self, name: &str) -> Result<String, Error> {
        match self.value(name)? {
            Value::Text(text) => Ok(text.clone()),
            other => unreachable!("{name} is text by its kind, not {other:?}"),
        }
    }

    fn optional(&self, name: &str) -> Option<String> {
        self.0.0.contains_key(name).then(|| self.text(name).ok()).flatten()
    }

    fn number(&self, name: &str) -> Result<u64, Error> {
        match self.value(name)? {
            Value::Number(number) => Ok(*number),
            other => unreachable!("{name} is a number by its kind, not {other:?}"),
        }
    }

    fn bool(&self, name: &str) -> Result<bool, Error> {
        match self.value(name)? {
            Value::Bool(value) => Ok(*value),
            other => unreachable!("{name} is a bool by its kind, not {other:?}"),
        }
    }

    fn size(&self, name: &str) -> Result<usize, Error> {
        Ok(usize::try_from(self.number(name)?).unwrap_or(usize::MAX))
    }

    fn size_or(&self, name: &str, default: usize) -> Result<usize, Error> {
        if self.0.0.contains_key(name) { self.size(name) } else { Ok(default) }
    }

    fn port(&self, name: &str) -> Result<u16, Error> {
        Ok(u16::try_from(self.number(name)?).expect("a port by its kind"))
    }
}
