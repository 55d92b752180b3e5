//! Gives a Kubernetes apiserver many large objects, kills the leader of the store meanwhile, and restarts the
//! apiserver.
//!
//! The restart is the hard part. A running apiserver learns of each object through a watch, one at a time. A new one
//! fills its caches with ranges of 10,000 keys, however large these are, and never asks for less. So a store that
//! limits the size of an answer seems to work, until the next restart.
//!
//! If the store is secured, the apiserver logs in with a client certificate, as a user with the role `key-writer`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use z4_testkit::{Process, ReservedPort, say};

use super::store::{Store, WAIT};
use super::tools;

/// The objects to create: their kind, their number, and the length of their text. Each kind has more than 15 MiB in
/// all. The text of a Secret is base64, and stands for 1 MB.
const KINDS: [(&str, usize, usize); 2] = [("Secret", 17, 1_333_336), ("ConfigMap", 1_600, 10_000)];
/// The leader is killed when this many objects exist.
const KILL_AFTER: usize = 400;
/// How often `kubectl create` is run for the objects that are still missing. Requests may fail during an election.
const ATTEMPTS: usize = 5;
/// The administrator's token.
const TOKEN: &str = "trial";
/// The apiserver's user in a secured store.
const USER: &str = "kube-apiserver";

/// Installs the programs, and writes the files that an apiserver needs.
async fn prepare(store: &Store) -> Result<Kubectl> {
    let kubectl = Kubectl {
        programs: tools::install("kubernetes")?,
        folder: store.folder().to_owned(),
        port: ReservedPort::reserve(),
    };
    let mut key = Command::new(kubectl.programs.join("openssl"));
    key.current_dir(&kubectl.folder).args(["genrsa", "-out", "accounts.key", "2048"]);
    tools::output(key).await?;
    std::fs::write(kubectl.folder.join("tokens.csv"), format!("{TOKEN},admin,admin,system:masters\n"))?;
    Ok(kubectl)
}

/// Moves an apiserver from etcd to z4, and from there to another z4. Its objects must keep their resource versions.
pub(super) async fn migrate(programs: &std::path::Path) -> Result<()> {
    let mut stores = vec![Store::etcd().await?];
    let kubectl = prepare(&stores[0]).await?;
    let mut apiserver = start_apiserver("apiserver", &stores[0], &kubectl).await?;
    create_objects(&mut stores[0], &kubectl).await?;
    kubectl.run(&["delete", "configmap", "configmap-0007"]).await?;
    let list = async || kubectl.run(&["get", "configmaps,secrets,namespaces", "--output=json"]).await;
    let version = async |label| {
        kubectl.run(&["label", "--overwrite", "configmap", "configmap-0001", label]).await?;
        let version = kubectl
            .run(&["get", "configmap", "configmap-0001", "--output=jsonpath={.metadata.resourceVersion}"])
            .await?;
        anyhow::Ok(version.parse::<u64>()?)
    };
    for from in 0..2 {
        let (last, before, file) = (
            version("store=old").await?,
            list().await?,
            stores[from].folder().join("snapshot").display().to_string(),
        );
        apiserver.kill()?;
        tools::etcdctl(&stores[from].urls()[..1], &["--command-timeout=2m", "snapshot", "save", &file])
            .await?;
        let z4 = Store::z4(programs, false).await?;
        let mut import = Command::new(programs.join("z4t"));
        z4_testkit::isolate(&mut import).args(["-t", &z4.addresses[0], "kv", "import", &file]);
        say!("{}", tools::output(import).await?.trim());
        apiserver = start_apiserver(&format!("moved-{from}"), &z4, &kubectl).await?;
        ensure!(list().await? == before, "the objects have changed");
        let next = version("store=new").await?;
        ensure!((last + 1..last + 1_000).contains(&next), "resource version {next} follows {last}");
        say!("all objects are as before, and resource version {next} follows {last}");
        stores.push(z4);
    }
    apiserver.check()
}

/// Runs the test.
pub(super) async fn run(store: &mut Store) -> Result<()> {
    let kubectl = prepare(store).await?;
    if store.is_secured() {
        store.add_user(USER, "key-writer").await?;
    }

    let mut apiserver = start_apiserver("apiserver", store, &kubectl).await?;
    say!("kube-apiserver is ready");
    create_objects(store, &kubectl).await?;
    apiserver.kill()?;

    let mut apiserver = start_apiserver("restarted-apiserver", store, &kubectl).await?;
    say!("kube-apiserver is ready again after a restart, and its caches have started");
    for (kind, count, length) in KINDS {
        check_lists(&kubectl, kind, &objects(kind, count, length)).await?;
        say!("all {count} {kind}s are listed: in pages, at once, and from the cache");
    }
    apiserver.check()
}

/// Starts an apiserver, and waits until it is ready and has filled its caches.
async fn start_apiserver(name: &str, store: &Store, kubectl: &Kubectl) -> Result<Process> {
    let mut command = Command::new(kubectl.programs.join("kube-apiserver"));
    command.current_dir(&kubectl.folder).args([
        &format!("--etcd-servers={}", store.urls().join(",")),
        &format!("--secure-port={}", kubectl.port.number()),
        "--bind-address=127.0.0.1",
        // It refuses to announce a loopback address. Nobody connects to this one.
        "--advertise-address=192.0.2.1",
        "--service-cluster-ip-range=10.0.0.0/24",
        "--cert-dir=certificates",
        "--token-auth-file=tokens.csv",
        "--service-account-issuer=https://z4.test",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
        // At this level it logs when a cache has started.
        "--v=1",
    ]);
    if store.is_secured() {
        let [certificate, key] = store.certificate(USER)?;
        command.args([
            "--etcd-cafile",
            &store.ca_file(),
            "--etcd-certfile",
            &certificate,
            "--etcd-keyfile",
            &key,
        ]);
    }
    let mut apiserver = Process::new(command, kubectl.folder.join(format!("{name}.log")));
    apiserver.start()?;
    for (kind, ..) in KINDS {
        let started = format!(r#""cacher initialized" group="" resource="{}""#, resource(kind));
        let failed = format!("cacher ({}): unexpected ListAndWatch error", resource(kind));
        let news = async |process: &Process| {
            let log = process.log();
            log.lines().find(|line| line.contains(&started) || line.contains(&failed)).map(str::to_owned)
        };
        let line = apiserver.until(WAIT, &format!("its cache of {kind}s has started"), news).await?;
        ensure!(line.contains(&started), "{name} cannot fill its cache of {kind}s: {line}");
    }
    // The namespace is created in the background, and may come after `/readyz`.
    for path in ["/readyz", "/api/v1/namespaces/default"] {
        let answers = async |_: &Process| kubectl.run(&["get", "--raw", path]).await.map(|_| true);
        apiserver.until(WAIT, &format!("{path} succeeds"), answers).await?;
    }
    Ok(apiserver)
}

/// Creates all objects, and kills the leader meanwhile. An object that was confirmed is never sent again.
async fn create_objects(store: &mut Store, kubectl: &Kubectl) -> Result<()> {
    let mut missing = Vec::new();
    for (kind, count, length) in KINDS {
        let described = |(name, text)| {
            let (metadata, data) = (json!({"name": name}), json!({"text": text}));
            json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": data})
        };
        missing.extend(objects(kind, count, length).into_iter().map(described));
    }
    for attempt in 0..ATTEMPTS {
        let file: String = missing.iter().map(Value::to_string).collect();
        std::fs::write(kubectl.folder.join("objects.json"), file)?;
        let command = kubectl.command(&["create", "--validate=false", "--filename=objects.json"]);
        let mut create = Process::new(command, kubectl.folder.join(format!("create-{attempt}.log")));
        create.start()?;
        if attempt == 0 {
            let is_busy = async |process: &Process| process.log().matches(" created\n").count() >= KILL_AFTER;
            create.until(WAIT, "it has created some objects", is_busy).await?;
            let killed = store.kill_leader().await?;
            store.start(killed).await?;
            say!("the leader was killed and started again while kubectl created objects");
        }
        WAIT.until("kubectl has ended", async || create.check().is_err()).await?;
        let log = create.log();
        missing.retain(|object| {
            let name = object["metadata"]["name"].as_str().expect("we gave it a name");
            !log.contains(&format!("/{name} created")) && !log.contains(&format!("\"{name}\" already exists"))
        });
        if missing.is_empty() {
            return Ok(());
        }
        let reason = log.lines().last().unwrap_or_default();
        say!("trying again for {} of the objects, after: {reason}", missing.len());
    }
    bail!("kubectl cannot create all objects")
}

/// Checks that each way to list a kind returns exactly the expected objects.
async fn check_lists(kubectl: &Kubectl, kind: &str, expected: &BTreeMap<String, String>) -> Result<()> {
    let resource = resource(kind);
    let path = format!("/api/v1/namespaces/default/{resource}");
    let cached = format!("{path}?resourceVersion=0");
    for arguments in [["get", &resource, "--output=json"], ["get", "--raw", &path], ["get", "--raw", &cached]]
    {
        let list: Value = serde_json::from_str(&kubectl.run(&arguments).await?)?;
        let items = list["items"].as_array().context("the list has no items")?;
        let command = arguments.join(" ");
        ensure!(items.len() == expected.len(), "`{command}` lists {} of {}", items.len(), expected.len());
        for (item, (name, text)) in items.iter().zip(expected) {
            let is_right = item["metadata"]["name"] == *name && item["data"]["text"] == *text;
            ensure!(is_right, "`{command}` lacks {name}, or shows it with a wrong text");
        }
    }
    Ok(())
}

/// Returns the name and the text of each object of a kind. All texts are different, and valid base64.
fn objects(kind: &str, count: usize, length: usize) -> BTreeMap<String, String> {
    let object = |n| (format!("{}-{n:04}", kind.to_lowercase()), format!("{n:04}").repeat(length / 4));
    (0..count).map(object).collect()
}

/// Returns the name that a kind has in paths and logs.
fn resource(kind: &str) -> String {
    format!("{}s", kind.to_lowercase())
}

/// Runs `kubectl` against the apiserver of this test, whatever the user's own settings say.
struct Kubectl {
    programs: PathBuf,
    folder: PathBuf,
    /// The apiserver's port.
    port: ReservedPort,
}

impl Kubectl {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join("kubectl"));
        command.current_dir(&self.folder).env_clear().env("HOME", &self.folder).args(arguments);
        command.arg(format!("--server=https://{}", self.port.address()));
        command.args(["--insecure-skip-tls-verify", "--token", TOKEN]);
        command
    }

    async fn run(&self, arguments: &[&str]) -> Result<String> {
        tools::output(self.command(arguments)).await
    }
}
