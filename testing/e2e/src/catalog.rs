//! The names of the end-to-end tests, and when each of them runs.

use std::fmt;

use clap::ValueEnum;
use z4_testkit::say;

/// An end-to-end test. A suite starts its tests in this order, so the slowest ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Test {
    /// Run the clients of all languages through the same faults. `-- --help` lists its options.
    Conformance,
    /// Test the Python client and Celery.
    Python,
    /// Use the dashboard in Chromium, and check each page with axe-core. Log in at an OpenID Connect provider.
    Browser,
    /// Check sessions and permissions in the dashboard, and tokens and JWTs at every door.
    Logins,
    /// Let Prometheus watch a cluster, and make the fault of each alert.
    Monitoring,
    /// Move all hosts, empty the disk of one, and start one from an old disk.
    Disasters,
    /// Start copies of the data directories next to the original, and fork them.
    Copies,
    /// Purge, cancel and delete by mistake beside a running application, and undo it.
    Mistakes,
    /// Lose all disks, and restore clusters and shards beside a running application.
    Lives,
    /// Cut off a standby 80 ms away, and let it take over. With --long: measure what it costs instead.
    Standby,
    /// Run out of inodes, break one link, slow down the disks, and catch up over 8 Mbit/s. Needs a C compiler.
    Progress,
    /// Lose a majority while DNS is down, and while empty hosts wait.
    Rescue,
    /// The report card: check tasks and keys under all kinds of faults. Needs root.
    Report,
    /// The report card: how long hosts that hang interrupt service. Needs root and a C compiler.
    Stalls,
    /// Lose sectors, and all copies of some rows, beside a running application. Needs a C compiler.
    Salvage,
    /// Damage the files of one, two or three hosts, again and again.
    Damage,
    /// Inject failed checks and panics into all replicas or one, under load. With --long: also judge the pauses.
    Containment,
    /// Back up to MinIO beside pushes and a split, and restore into one host and into five.
    Backup,
    /// Make the archive, the .deb, the wheels, the chart and the site, and try them. With --long: fully compressed.
    Packages,
    /// Set an example address in a copy of the repository, and `go get` the client from there.
    Address,
    /// Set an example address in a copy of the repository, and run the offline checks of each publishing tool.
    Publishing,
    /// Parse the deployment files and the documentation's examples.
    Shipped,
    /// Check the documentation's links, and use its site in Chromium at the width of a phone.
    Site,
    /// Run the guide's examples in Python, TypeScript, Go and Rust.
    Snippets,
    /// Render the Helm chart with many values, as a subchart, and beside the chart of 0.2.0.
    Chart,
    /// Run every command of etcdctl.
    Etcdctl,
    /// Send the same HTTP requests to z4 and to etcd, and compare the answers.
    Gateway,
    /// Use a secured cluster with etcdctl, grpcurl and Prometheus, and scan its TLS with sslyze.
    Secured,
    /// Let one user try to stop the others in many ways. With --long: also judge the latency of another user.
    Neighbours,
    /// Upgrade three hosts under load. With --long: from the previous release to a build with new formats.
    Upgrade,
    /// Relay an outbox from PostgreSQL behind PgBouncer. With --long: 200,000 rows under faults, and its speed.
    Outbox,
    /// Use all of Amazon SQS with boto3, in both protocols. With --long: kill leaders under 100,000 messages.
    Sqs,
    /// Send webhooks to good and bad receivers, and try forbidden addresses. With --long: 100,000 under faults.
    Webhooks,
    /// Test the backend for Django's tasks.
    Django,
    /// Use the Python client in FastAPI under uvicorn and its test client, and in Flask under gunicorn.
    WebApps,
    /// Test the clients for TypeScript and Go, and run their guides from their packages.
    Clients,
    /// Use old Go clients: CoreDNS 1.8.4 and Debian's etcdctl.
    Coredns,
    /// Kill a host at random moments under load, and check that no task is lost. With --long: five times the load.
    Crash,
    /// Connect 1,200 workers, fill a host, and kill their leader. With --long: 20,000, and a release build.
    Fleet,
    /// Check small containers, the memory of streams, and stuck background jobs. Needs user namespaces.
    Resources,
    /// Search for the most expensive request to each door. With --long: over a million tasks and keys.
    Costs,
    /// Read the recorded data and backups of all releases.
    Releases,
    /// Use the SQL port with mariadb and PyMySQL.
    Sql,

    /// The report card: a shop that uses everything at once, while faults overlap. Needs root.
    Shop,
    /// Upgrade the shop's hosts from the previous release and back, while its workers keep that release's clients.
    ShopUpgrade,
    /// Run the previous release beside this build, and make every call between hosts in both directions.
    Mixed,
    /// Upgrade from the previous release to this build under load, go back, upgrade again, and restore its backup.
    RealUpgrade,
    /// Give kube-apiserver many large objects, kill the leader meanwhile, and restart the apiserver.
    Kubernetes,
    /// Use JSON over HTTP with connectrpc, schemathesis and the workers of the guide.
    Json,
    /// Find one task among a million in the dashboard.
    Million,
    /// Log in with the tokens that a kube-apiserver issues for service accounts.
    Accounts,
    /// Move a kube-apiserver from etcd to z4 by a snapshot.
    Migration,
    /// Restart one host after the other under a PostgreSQL that Patroni manages.
    Patroni,
    /// Use the SQL port with ODBC, Django, Oracle's programs, and drivers for Python, Java and Rust.
    SqlClients,
    /// Compare the answers of SQL with those of MySQL 8, and record them for the unit tests.
    SqlCorpus,
    /// Use etcd's libraries for Go, Rust and Python while the leader is killed.
    EtcdClients,
    /// Use SQS with the aws command, Celery, Dramatiq, Symfony Messenger, the Go SDK and OpenTofu.
    SqsClients,
    /// Run 10,000 Celery tasks on three hosts while workers and leaders are killed, and chords across long outages.
    CeleryFaults,
    /// Run our tests of Celery with its older versions.
    CeleryVersions,
    /// Run Celery's own integration suite, with Redis as the control.
    CelerySuite,
    /// Run a DAG of Airflow on three secured hosts, which are killed and frozen in turn.
    Airflow,
    /// Follow the Python and Rust tutorials from an empty folder. `clients` follows the other two.
    Tutorials,
    /// Run one batch through failures, redrives and killed leaders. With --long: a million tasks.
    Batch,
    /// Grow and shrink a cluster by hand, as a new user would.
    Walk,
    /// Form clusters of hosts that start in random order.
    Starts,

    /// On a real kubelet, let Helm upgrade the previous release's chart, roll back and scale. Needs root and Docker.
    Helm,
    /// On a real kubelet, scale, upgrade and stop with only `helm template` and kubectl. Needs root and Docker.
    HelmTemplate,
    /// Run the commands of the guide's path to production, on containers with systemd. Needs root and Docker.
    ProductionPath,
    /// The same as walk, with the containers of `make compose_up`. Needs Docker.
    Compose,
    /// Run the image as several users, with each kind of volume, and check its labels. Needs Docker.
    Image,
    /// Compare the replicas of ARM and x86 hosts. `.ci/long arm` runs it, with the ARM server after `--`.
    Architectures,
    /// Measure what the scrub costs pushes. Use it with a release build.
    Scrub,
    /// Compare sends over SQS with pushes, and measure 10,000 idle long polls. Use it with a release build.
    SqsSpeed,
    /// Compare the rate of webhooks to nginx with that of single pushes. Use it with a release build.
    WebhooksSpeed,
    /// The report card: count changes of leader at full load, beside a busy core and with slow disks.
    Steady,
    /// Record the data and a backup of this release.
    Record,
}

/// Tests that run together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Suite {
    /// What `.ci/run` runs for each change.
    Quick,
    /// What `.ci/long extended` runs. These are just as repeatable, but do not fit into the time budget of `.ci/run`.
    Extended,
    /// What `.ci/long programs` runs every night.
    Slow,
}

impl Test {
    /// Returns the tests of a suite. For `None`, returns those that run only if they are named.
    pub(crate) fn of(suite: Option<Suite>) -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied().filter(move |test| test.suite() == suite)
    }

    fn suite(self) -> Option<Suite> {
        use Test::*;
        match self {
            Conformance | Python | Logins | Disasters | Rescue | Report | Damage | Containment | Backup
            | Shipped | Etcdctl | Gateway | Secured | Upgrade | Outbox | Sqs | Webhooks | Django
            | Coredns | Crash | Costs | Releases | Sql | Address | Chart | Site => Some(Suite::Quick),
            Copies | Progress | Browser | Monitoring | Mistakes | Lives | Standby | Stalls | Salvage
            | Packages | Neighbours | Clients | Fleet | Resources | WebApps | Publishing | Snippets => {
                Some(Suite::Extended)
            }
            Mixed | RealUpgrade | Json | Million | Accounts | Kubernetes | Migration | Patroni
            | SqlClients | SqlCorpus | EtcdClients | SqsClients | CeleryFaults | CeleryVersions
            | CelerySuite | Airflow | Tutorials | Batch | Walk | Starts | Shop | ShopUpgrade => {
                Some(Suite::Slow)
            }
            Helm | HelmTemplate | ProductionPath | Compose | Image | Architectures | Scrub | SqsSpeed
            | WebhooksSpeed | Steady | Record => None,
        }
    }

    /// Returns whether the test can run against etcd.
    pub(crate) fn takes_etcd(self) -> bool {
        matches!(self, Self::Gateway | Self::Coredns | Self::Patroni | Self::Kubernetes)
    }

    /// Returns whether the test can run against both an open and a secured cluster.
    pub(crate) fn takes_secured(self) -> bool {
        matches!(self, Self::Json | Self::Patroni | Self::Kubernetes)
    }

    fn value(self) -> clap::builder::PossibleValue {
        self.to_possible_value().expect("no test is hidden")
    }
}

impl fmt::Display for Test {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.value().get_name())
    }
}

/// Prints all tests.
pub(crate) fn list() {
    for (suite, title) in [
        (Some(Suite::Quick), "--suite quick, which .ci/run runs"),
        (Some(Suite::Extended), "--suite extended, which .ci/long extended runs"),
        (Some(Suite::Slow), "--suite slow, which .ci/long programs runs"),
        (None, "only by name"),
    ] {
        say!("{title}:");
        for test in Test::of(suite) {
            say!("  {test:<16}{}", test.value().get_help().expect("each test has a comment"));
        }
    }
    say!("Run some with `cargo xtask e2e NAME…`. --help lists the options.");
}
