//! The table of settings.
//!
//! A setting has one name, such as `peer_id`. This is its name in the file; the environment variable is `Z4_PEER_ID`,
//! and the flag is `--peer-id`.

use z4_host::Config;
use z4_kv::RevisionRetention;
use z4_multiraft::LogMode;
use z4_types::values::size_text;

use super::value::Kind;

/// A setting of the server, with its name, its type and its default.
#[derive(Debug)]
pub(crate) struct Key {
    /// The name of the setting in the configuration file.
    pub(crate) name: &'static str,
    /// The type of the setting, which says which values are valid.
    pub(crate) kind: Kind,
    /// Returns the default value as text, or `None` if the setting has no default.
    pub(crate) default: fn() -> Option<String>,
    /// The description in `--help`.
    pub(crate) help: &'static str,
    /// The placeholder for the value in `--help`, such as `NAME`.
    pub(crate) value_name: &'static str,
}

impl Key {
    /// Returns the name of the environment variable.
    pub(crate) fn variable(&self) -> String {
        format!("Z4_{}", self.name.to_ascii_uppercase())
    }

    /// Returns the flag, with its dashes.
    pub(crate) fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }
}

/// All settings, in the order in which `--help` shows them.
pub(crate) const KEYS: &[Key] = &[
    Key {
        name: "peer_id",
        help: "Name of this host. Required, and must never change",
        value_name: "NAME",
        ..required(Kind::Name)
    },
    Key {
        name: "bootstrap_cluster",
        default: || Some("false".into()),
        help: "Create a new single-host cluster. Ignored if this host has data, or if a running cluster contacts \
               it during startup",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "cluster_name",
        default: || Some("z4".into()),
        help: "Name of the cluster. The host rejects data directories that belong to another cluster",
        value_name: "NAME",
        ..required(Kind::Name)
    },
    Key {
        name: "db_data_dir",
        default: || Some("z4data".into()),
        help: "Directory for queue and task data",
        value_name: "DIR",
        ..required(Kind::Path)
    },
    Key {
        name: "peer_data_dir",
        default: || Some("z4peer".into()),
        help: "Directory for the Raft log",
        value_name: "DIR",
        ..required(Kind::Path)
    },
    Key {
        name: "bind_addr",
        default: || Some("127.0.0.1".into()),
        help: "IP address to listen on; 0.0.0.0 means all interfaces. Any address other than loopback requires a \
               cluster secret",
        value_name: "IP",
        ..required(Kind::Ip)
    },
    Key {
        name: "cluster_secret_file",
        help: "File with the output of `z4 secret new`, identical on all hosts. Enables TLS and logins on every \
               port, and is reloaded when it changes. If the file has several secrets, the first is used for signing, and all are accepted",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "cluster_secret",
        help: "The cluster secret itself, instead of a file",
        value_name: "SECRET",
        ..required(Kind::Secret)
    },
    Key {
        name: "tls_cert",
        help: "PEM file with your own certificate chain for this host. Reloaded when it changes",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "tls_key",
        help: "PEM file with that certificate's private key",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "tls_ca",
        help: "PEM file with the CAs that sign host and user certificates. Required for your own certificates, \
               unless there is a cluster secret",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "tls_peer_names",
        help: "name,…: with your own CA, a certificate identifies a host only if it is valid for one of these \
               names, or for a peer address in this host's settings. Wildcards such as *.z4.example.com work",
        value_name: "NAMES",
        ..required(Kind::Names)
    },
    Key {
        name: "allow_anonymous",
        default: || Some("false".into()),
        help: "On a secured host, let clients connect without TLS or a login, and give them full access. Use this only while you \
               migrate clients to users",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "oidc_issuer",
        help: "URL of an OpenID Connect issuer. People and programs can log in with its JWTs, as users named \
               oidc:NAME",
        value_name: "URL",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_audience",
        default: || Some("z4".into()),
        help: "The audience (aud) that a JWT must have when a program logs in with it",
        value_name: "NAME",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_name_claim",
        default: || Some("sub".into()),
        help: "The claim that contains the user name, such as email",
        value_name: "CLAIM",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_roles_claim",
        default: || Some("roles".into()),
        help: "The claim that contains the roles, such as groups or realm_access.roles",
        value_name: "CLAIM",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_role_map",
        help: "Maps values of the roles claim to z4 roles: sre=admin,staff=viewer. If not set, the values are \
               used as role names",
        value_name: "VALUE=ROLE,…",
        ..required(Kind::Path)
    },
    Key {
        name: "oidc_client_id",
        help: "The dashboard's client ID at the issuer. Enables single sign-on on the login page",
        value_name: "ID",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_client_secret_file",
        help: "File with the dashboard's client secret, if it has one",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "oidc_scopes",
        default: || Some("profile,email".into()),
        help: "Scopes that the dashboard requests, in addition to openid",
        value_name: "SCOPE,…",
        ..required(Kind::Path)
    },
    Key {
        name: "oidc_ca_file",
        help: "PEM file with CAs to trust for the issuers, in addition to the system's CAs",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "oidc_kubernetes_issuer",
        help: "URL of the Kubernetes service account issuer. Service accounts log in as users named \
               k8s:NAMESPACE:NAME",
        value_name: "URL",
        ..required(Kind::Name)
    },
    Key {
        name: "oidc_kubernetes_account_dir",
        default: || Some("/var/run/secrets/kubernetes.io/serviceaccount".into()),
        help: "Directory with the ca.crt and token that this host uses to fetch signing keys from the \
               kube-apiserver",
        value_name: "DIR",
        ..required(Kind::Path)
    },
    Key {
        name: "insecure",
        default: || Some("false".into()),
        help: "Allow listening on non-loopback addresses without a cluster secret. Anyone who can reach a port \
               then has full access",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "service_port",
        default: || Some("6355".into()),
        help: "Port for clients (gRPC and HTTP); 0 chooses a free port",
        value_name: "PORT",
        ..required(Kind::Port)
    },
    Key {
        name: "metrics_port",
        default: || Some("2112".into()),
        help: "Port for the dashboard, /metrics, /healthz and /readyz; 0 chooses a free port",
        value_name: "PORT",
        ..required(Kind::Port)
    },
    Key {
        name: "metrics_queues",
        help: "queue,…: queues that are always reported individually in /metrics, no matter how many queues exist. Use \
               the same value on all hosts",
        value_name: "QUEUES",
        ..required(Kind::Queues)
    },
    Key {
        name: "peer_port",
        default: || Some("6356".into()),
        help: "Port for other hosts; 0 chooses a free port",
        value_name: "PORT",
        ..required(Kind::Port)
    },
    Key {
        name: "sql_port",
        default: || Some("3306".into()),
        help: "Port for MySQL clients; 0 chooses a free port. If this is not set and 3306 is in use, the host \
               starts without a SQL port",
        value_name: "PORT",
        ..required(Kind::Port)
    },
    Key {
        name: "peer_advertise_addr",
        default: || Some(model().advertise),
        help: "host:port at which other hosts reach this host's peer port. If not set: this host's address in Z4_INITIAL_PEERS, or else Z4_BIND_ADDR with the peer port (0.0.0.0 becomes 127.0.0.1)",
        value_name: "ADDR",
        ..required(Kind::Address)
    },
    Key {
        name: "service_advertise_addr",
        help: "host:port at which this host's service port is reachable. If not set: the host name in \
               Z4_PEER_ADVERTISE_ADDR, with the service port",
        value_name: "ADDR",
        ..required(Kind::Address)
    },
    Key {
        name: "client_advertise_addr",
        help: "host:port at which clients reach this host's service port, if they are on a different network from \
               the hosts. If not set: Z4_SERVICE_ADVERTISE_ADDR",
        value_name: "ADDR",
        ..required(Kind::Address)
    },
    Key {
        name: "http_names",
        help: "name,…: additional names to accept in HTTP requests and to include in the generated certificate, \
               such as a load balancer's name. Wildcards (*.example.com and *) work. IP addresses, localhost and \
               the host's advertised names are always accepted",
        value_name: "NAMES",
        ..required(Kind::Names)
    },
    Key {
        name: "initial_peers",
        help: "id=host:port,…: form a cluster of these hosts, which can start in any order. Use the same list on all hosts. A host that is not in the list joins their cluster. Ignored once the host belongs to a cluster",
        value_name: "PEERS",
        ..required(Kind::Peers)
    },
    Key {
        name: "bootstrap_with_majority",
        default: || Some("false".into()),
        help: "Form the cluster even if only a majority of Z4_INITIAL_PEERS is running, after waiting ten seconds for the rest. Use this \
               only for the first start: if those hosts later lose their disks, they would form a second cluster",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "await_restore",
        default: || Some("false".into()),
        help: "Make a new cluster reject clients until `z4t restore` has finished. Use the same value on all initial \
               hosts. Ignored for an existing cluster",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "fork",
        help: "Turn copied data directories into a separate cluster of the hosts in Z4_INITIAL_PEERS, with deliveries, webhooks, the outbox and backups on hold. The value is a name for this fork, and must be the same on all copies",
        value_name: "NAME",
        ..required(Kind::Name)
    },
    Key {
        name: "assume_copied",
        default: || Some("false".into()),
        help: "Carry out Z4_FORK even though nothing shows that the data directories are a copy, as with disk \
               snapshots in an isolated network. Never set this in production",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "assume_moved",
        default: || Some("false".into()),
        help: "Start even though the data directories look like a copy. Set this for one start, after the \
               original host is permanently off",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "join",
        help: "host:port,…: join an existing cluster through these peer addresses. Ignored once the host belongs \
               to a cluster",
        value_name: "ADDRS",
        ..required(Kind::Addresses)
    },
    Key {
        name: "standby",
        default: || Some("false".into()),
        help: "Join as a standby: a host in another region that keeps a non-voting replica of every shard. Ignored \
               once the host belongs to a cluster",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "rejoin",
        default: || Some("false".into()),
        help: "Let a removed host empty its data directories and rejoin as a new host. Applies if it was drained and removed before this start, or if it is listed in Z4_DESIRED_HOSTS_FILE again",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "desired_hosts_file",
        help: "File that lists the hosts that the cluster should have, one name per line. When all running hosts have the \
               same list, members that are not on it are drained and removed. Changes take effect without a restart",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "stop_when_safe",
        default: || Some("false".into()),
        help: "After SIGTERM, keep serving until the cluster can do without this host. The wait has no time \
               limit, so configure a stop timeout in your process manager",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "dns_cache_seconds",
        default: || Some("0".into()),
        help: "How long clients cache DNS results, and so may still use a restarted host's old address. With \
               Z4_STOP_WHEN_SAFE, the next host waits this long before it stops",
        value_name: "SECONDS",
        ..required(Kind::Count { least: 0, most: 120 })
    },
    Key {
        name: "stop_delay_seconds",
        default: || Some("0".into()),
        help: "How long to keep serving after SIGTERM, so that load balancers can stop sending new connections",
        value_name: "SECONDS",
        ..required(Kind::Count { least: 0, most: 600 })
    },
    Key {
        name: "host_tags",
        help: "key=value,…: this host's initial tags, such as zone=west. Each shard's voters are spread across \
               zones. To change tags later, use `z4t host tag`",
        value_name: "TAGS",
        ..required(Kind::Tags)
    },
    Key {
        name: "debug_logging_enabled",
        default: || Some("false".into()),
        help: "Log readable text at debug level instead of JSON lines at info level. Logs go to stderr",
        value_name: "BOOL",
        ..required(Kind::Bool)
    },
    Key {
        name: "task_shards",
        default: || Some(z4_types::limits::TASK_SHARDS_DEFAULT.to_string()),
        help: "Number of task shards in a new cluster, 1 to 1024. Ignored for an existing cluster",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1, most: 1_024 })
    },
    Key {
        name: "replication",
        help: "Number of voting replicas per shard in a new cluster, 1 to 7. If not set: 3 voters, 5 once there are five hosts, and 7 once there are seven. Set it to 3 if you add hosts for capacity. To change it later, use \
               `z4t shard voters`",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1, most: 7 })
    },
    Key {
        name: "kv_history_seconds",
        default: || Some((RevisionRetention::default().age_ms / 1_000).to_string()),
        help: "How long the key-value store keeps old revisions; 0 for no limit. Use the same value on all hosts",
        value_name: "SECONDS",
        ..required(Kind::Count { least: 0, most: 1_000_000_000 })
    },
    Key {
        name: "kv_history_revisions",
        default: || Some(RevisionRetention::default().revisions.to_string()),
        help: "How many old revisions the key-value store keeps; 0 for no limit. Use the same value on all hosts",
        value_name: "COUNT",
        ..required(Kind::Count { least: 0, most: 1_000_000_000_000 })
    },
    Key {
        name: "sql_threads",
        default: || Some(z4_mysql::Config::default().threads.to_string()),
        help: "How many SQL statements may run at the same time; further statements wait",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1, most: 256 })
    },
    Key {
        name: "sql_seconds",
        default: || Some(z4_mysql::Config::default().time_limit.as_secs().to_string()),
        help: "Time limit for a SQL statement. Use the same value on all hosts",
        value_name: "SECONDS",
        ..required(Kind::Count { least: 1, most: 3_600 })
    },
    Key {
        name: "sql_rows",
        default: || Some(z4_mysql::Config::default().rows_read_max.to_string()),
        help: "Maximum number of rows that a SQL statement may read",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1_000, most: 1_000_000_000_000 })
    },
    Key {
        name: "sql_memory_bytes",
        default: || Some(size_text(z4_mysql::Config::default().memory_bytes)),
        help: "Memory for sorting and grouping, shared by all SQL statements",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 16 << 20 })
    },
    Key {
        name: "log_mode",
        default: || Some(log_mode_name(model().log_mode).into()),
        help: "How the Raft log is written: `thread` uses a dedicated thread, and `inline` uses the thread that runs the shards. On a single core, `inline` is faster",
        value_name: "MODE",
        ..required(Kind::OneOf(&["thread", "inline"]))
    },
    Key {
        name: "worker_threads",
        default: || Some(workers().to_string()),
        help: "Number of threads for network connections and requests. With more than 2, busy shards also work in parallel",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1, most: 256 })
    },
    Key {
        name: "log_segment_bytes",
        default: || Some(size_text(model().sizes.segment_bytes)),
        help: "Size of each Raft log file",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 16 << 20 })
    },
    Key {
        name: "memory",
        help: "Memory budget that determines the client limits and cache sizes. Defaults to half of the machine's \
               memory, or three quarters of the container's limit",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: super::memory::LEAST_BYTES as u64 })
    },
    Key {
        name: "inbox_bytes",
        help: "Memory for requests in flight. When it is full, clients are told to retry later. The default is \
               derived from Z4_MEMORY",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 16 << 20 })
    },
    Key {
        name: "outbox_bytes",
        help: "Memory for tasks that are being sent to workers. When it is full, deliveries wait. The default is \
               derived from Z4_MEMORY",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 4 << 20 })
    },
    Key {
        name: "backup_to",
        help: "Directory or s3://BUCKET/PREFIX for scheduled backups. Any host may take a backup, so use the same \
               location on all hosts",
        value_name: "PLACE",
        ..required(Kind::Path)
    },
    Key {
        name: "backup_schedule",
        default: || Some("@hourly".into()),
        help: "When to back up: a cron expression in UTC, or an interval such as '@every 6h'",
        value_name: "CRON",
        ..required(Kind::Cron)
    },
    Key {
        name: "backup_keep",
        default: || Some("24".into()),
        help: "How many backups to keep",
        value_name: "COUNT",
        ..required(Kind::Count { least: 1, most: 100_000 })
    },
    Key {
        name: "backup_key_file",
        help: "File with a key from `z4 secret new`, for encrypting backups",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "outbox_url",
        help: "URL of the PostgreSQL database with the z4_outbox table, whose rows become tasks",
        value_name: "URL",
        ..required(Kind::Secret)
    },
    Key {
        name: "outbox_password_file",
        help: "File with the outbox database's password. It is read again for each connection",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "outbox_user",
        help: "The z4 user whose permissions and quotas apply to outbox tasks. Required on a secured cluster",
        value_name: "NAME",
        ..required(Kind::Name)
    },
    Key {
        name: "webhook_allow",
        help: "Private address ranges that webhooks may call, such as 10.0.0.0/8,fd00::/8. Use the same value on \
               all hosts",
        value_name: "RANGES",
        ..required(Kind::Text)
    },
    Key {
        name: "sealing_secret_file",
        help: "File with a key from `z4 secret new` that encrypts stored access keys and webhook secrets. Needed only if the hosts use your own certificates and have no cluster secret",
        value_name: "FILE",
        ..required(Kind::Path)
    },
    Key {
        name: "scrub_rate",
        default: || Some(size_text(model().sizes.scrub_rate)),
        help: "Speed of the background scan for damaged data, in bytes per second; 0 disables the scan",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 0 })
    },
    Key {
        name: "vacuum_seconds",
        default: || Some(model().sizes.vacuum_interval.as_secs().to_string()),
        help: "How often deleted data, such as erased tasks, is removed from all files",
        value_name: "SECONDS",
        ..required(Kind::Count { least: 1, most: 1_000_000_000 })
    },
    Key {
        name: "cache_bytes",
        help: "Memory for the disk cache. With millions of unique keys, z4 can use up to twice this amount on top of the cache. \
               The default is derived from Z4_MEMORY",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 1 << 20 })
    },
    Key {
        name: "checkpoint_bytes",
        default: || Some(size_text(model().sizes.driver.checkpoint_bytes as u64)),
        help: "Write a checkpoint to the data directory when the changes in memory reach this size",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 1 << 20 })
    },
    Key {
        name: "stall_bytes",
        default: || Some(size_text(model().sizes.driver.stall_bytes as u64)),
        help: "Make new writes wait when this much new data has built up while a checkpoint is still running. Must be larger \
               than Z4_CHECKPOINT_BYTES",
        value_name: "BYTES",
        ..required(Kind::Bytes { least: 2 << 20 })
    },
];

/// Returns the setting with this name.
pub(crate) fn key(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// Returns the name of a log mode in the configuration.
pub(crate) fn log_mode_name(mode: LogMode) -> &'static str {
    match mode {
        LogMode::Thread => "thread",
        LogMode::Inline => "inline",
    }
}

const fn required(kind: Kind) -> Key {
    Key { name: "", kind, default: || None, help: "", value_name: "" }
}

/// Returns the default configuration of a host. The table of settings takes its defaults from here.
fn model() -> Config {
    Config::single("", std::path::Path::new(""))
}

/// Returns the default number of worker threads: half the cores, but at least two. The other cores are for the
/// shards, the log and checkpoints.
fn workers() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / 2).clamp(2, 32)
}
