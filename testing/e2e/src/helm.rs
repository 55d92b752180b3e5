//! Installs the previous release's Helm chart on a real kubelet. Under load, it upgrades, scales and deletes pods.
//!
//! `testing/e2e/real-programs/kubernetes-node` starts the node. Its apiserver keeps its own data in another z4.
//!
//! # Not here
//! - Several nodes, and so zones and evictions. KEDA and the Prometheus operator, whose images cannot be built from
//!   packages: `grpcurl` asks in KEDA's place.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use z4_client::Client;
use z4_testkit::crash::{CrashTest, LoadConfig};
use z4_testkit::{Poller, Process, Servers, say};

use super::pushers::Pushers;
use super::store::WAIT;
use super::tools;
use crate::{previous_release, workspace};

pub(super) const TOOLS: &[&str] =
    &["kubernetes", "kubelet", "coredns", "grpcurl", "busybox", "network", "containerd", "grpcio"];

/// What happens under load, and how many hosts there are afterwards.
const STEPS: [(&str, &str, usize); 8] = [
    ("a rolling upgrade", "helm upgrade z4 chart --reuse-values --set image.tag=new", 3),
    ("a rollback", "helm rollback z4", 3),
    ("the second upgrade", "helm upgrade z4 chart --reuse-values --set image.tag=new", 3),
    ("finishing it", "z4t upgrade finish --yes", 3),
    ("scaling to 5", "helm upgrade z4 chart --reuse-values --set replicas=5", 5),
    ("scaling to 3", "helm upgrade z4 chart --reuse-values --set replicas=3", 3),
    (
        "deleting a pod with its volume",
        "kubectl delete --wait=false pvc/data-z4-1 && kubectl delete pod/z4-1",
        3,
    ),
    ("scaling to 4, with the old volume", "helm upgrade z4 chart --reuse-values --set replicas=4", 4),
];
const INSTALL: &str = "
    z4 secret new > z4.secret
    kubectl create secret generic z4 --from-file z4.secret
    kubectl create service clusterip z4-peer --tcp 6356
    helm install z4 previous/deploy/helm/z4 --set image.repository=z4,image.pullPolicy=Never,resources.requests.cpu=100m,backup.claim=backups --set 'backup.schedule=@every 30s'";
/// The pods are ended by force, because the last ones would wait five minutes for a moment at which they can stop.
const REINSTALL: &str = "
    helm get values z4 --output yaml > values.yaml
    helm uninstall z4
    kubectl delete pods --all --grace-period 1
    kubectl delete $(kubectl get pvc --output name | grep data-z4)
    helm install z4 chart --values values.yaml --set replicas=3";
const PYTHON: &str = "import time, z4
client = z4.Client()
while True:
    print(client.push('python', b'x'), flush=True)
    time.sleep(0.1)";
const SERVICE: &str = "z4.default.svc.cluster.local:6355";

pub(super) async fn run(programs: &Path) -> Result<()> {
    let mut store = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    store.start().await?;
    let (folder, mut path) = (store.folder().to_owned(), programs.display().to_string());
    for tool in TOOLS {
        path += &format!(":{}", tools::install(tool)?.display());
    }
    // To look around while the test runs, enter its namespaces and read this file with `.`.
    let variables = format!(
        "export PATH='{path}':$PATH HOME=$PWD KUBECONFIG=$PWD/kubeconfig Z4_TARGET={SERVICE} Z4_SECRET_FILE=z4.secret"
    );
    std::fs::write(folder.join("variables"), variables)?;
    let shell = async |line: &str| tools::shell(&folder, &format!(". ./variables\n{line}")).await;
    previous_release::unpack(&folder.join("previous"))?;
    shell(&format!(
        "'{}/kubernetes-node' {} '{}' '{}'",
        tools::scripts().display(),
        store[0].service.address(),
        programs.display(),
        previous_release::DEBUG.folder()?.display()
    ))
    .await?;
    let step = async |(what, line, hosts): (&str, &str, usize)| {
        let began = Instant::now();
        let is_done = async || {
            shell("kubectl rollout status statefulset/z4 --timeout 10s; z4t shard verify").await?;
            let (members, shards) =
                (shell("z4t host list -o json").await?, shell("z4t shard list -o json").await?);
            let pods =
                shell("kubectl get pods --selector app.kubernetes.io/component=host --output name").await?;
            anyhow::Ok(
                [members, pods].iter().all(|list| list.lines().count() == hosts)
                    && !shards.contains(r#""settled":false"#),
            )
        };
        let done = async {
            shell(line).await?;
            Poller::at_most(Duration::from_secs(240)).every(Duration::from_secs(2)).until(what, is_done).await
        };
        if let Err(error) = done.await {
            let state = shell(
                "kubectl get pods,pvc; kubectl events | tail -20; kubectl logs -l app.kubernetes.io/name=z4 --prefix --tail 8 || true",
            );
            return Err(error.context(state.await?));
        }
        say!("{what} took {:.0?}:\n{}", began.elapsed(), shell("z4t upgrade status").await?);
        Ok(())
    };
    step(("the installation", INSTALL, 3)).await?;
    ensure!(shell("env -u Z4_SECRET_FILE z4t queue list").await.is_err(), "strangers are let in");

    let url = shell("z4t user create load --role admin --print-url").await?.trim().to_owned();
    let mut python =
        Process::new(Command::new(tools::install("grpcio")?.join("python")), folder.join("python.log"));
    python
        .command
        .env("Z4_URL", &url)
        .env("PYTHONPATH", workspace::root().join("clients/python/src"))
        .args(["-c", PYTHON]);
    python.start()?;
    let pushers = Pushers::start(Client::from_url(&url)?, tools::z4t(programs, ("Z4_URL", url.clone())));
    let test = CrashTest::with_client(Client::from_url(&url)?, &mut store, LoadConfig::light(1))?;
    for each in STEPS {
        step(each).await?;
    }
    pushers.finish(test).await?;
    python.kill()?;
    say!("none of Python's {} pushes has failed", python.log().lines().count());
    let restarts = shell("kubectl get pods --output 'jsonpath={..restartCount}'").await?;
    ensure!(restarts.split(' ').all(|count| count == "0"), "pods have crashed: {restarts}");
    say!("{}", shell("kubectl exec z4-0 -- /z4t backup verify /backups").await?);
    scaler(&shell).await?;

    // From here on, pushes fail. The worker is never restarted.
    let mut worker = Process::new(tools::z4t(programs, ("Z4_URL", url))(), folder.join("worker.log"));
    worker.command.args(["consume", "survivor"]);
    worker.start()?;
    shell("z4t task push kept x --repeat 4000 >/dev/null; kubectl exec z4-0 -- /z4t backup create /backups")
        .await?;
    for (awaits, warning) in [(false, "backups of an earlier life"), (true, "waits for `z4t restore")] {
        let life = shell("z4t info | grep -w life | grep -o -E '[0-9a-f]{16}'").await?;
        step(("a second installation", &format!("{REINSTALL} --set awaitRestore={awaits}"), 3)).await?;
        WAIT.until(warning, async || shell("z4t status").await.map(|status| status.contains(warning)))
            .await?;

        say!("{}", shell(&format!("kubectl exec z4-0 -- /z4t restore /backups 2>&1 --life {life}")).await?);
        shell("z4t restore --release; test $(z4t task export kept | wc -l) = 4000").await?;
        let id = shell("z4t task push survivor x").await?;
        worker.until(WAIT, "it goes on", async |worker| worker.log().contains(id.trim())).await?;
        WAIT.until("a new backup", async || {
            shell("z4t status | grep 'last good backup: 2'").await.map(|_| true)
        })
        .await?;
    }
    Ok(())
}

/// Asks as KEDA does, with the certificate of a user.
async fn scaler(shell: &impl AsyncFn(&str) -> Result<String>) -> Result<()> {
    shell("z4t user create keda --role viewer --no-token; z4t user certificate keda --out keda; z4t ca > ca.pem").await?;
    shell("z4t task push peak x --repeat 3; z4t task push peak x --repeat 20 --delay 5m; z4t task push peak x --delay 1h").await?;
    let request = r#"{"scaledObjectRef": {"scalerMetadata": {"queue": "peak", "lookAheadSeconds": "600"}}}"#;
    let ask = format!(
        "grpcurl -cacert ca.pem -cert keda.crt -key keda.key -d '{request}' {SERVICE} externalscaler.ExternalScaler/GetMetrics"
    );
    let lease = format!(
        r#"grpcurl -cacert ca.pem -cert worker.crt -key worker.key -d '{{"queue": "peak"}}' {SERVICE} z4.v1.Tasks/LeaseTasks | grep token"#
    );
    shell("z4t user create worker --role consumer --no-token; z4t user certificate worker --out worker")
        .await?;
    for (what, line, tasks) in [
        ("what is due soon", "true", 23),
        ("what a schedule will create", "z4t schedule create peak often --cron '@every 5m'", 25),
        ("running tasks", &lease, 25),
        ("only the running tasks of a paused queue", "z4t queue pause peak", 1),
    ] {
        shell(line).await?;
        let counts = async || shell(&ask).await.map(|answer| answer.contains(&format!(r#""{tasks}""#)));
        WAIT.until(&format!("the scaler counts {what}"), counts).await?;
    }
    Ok(())
}
