//! After an erasure and a vacuum, neither the API nor any file of three hosts has the erased data (ADR-0074).

use std::collections::BTreeSet;
use std::path::PathBuf;

use z4_env::{Clock as _, RealClock};
use z4_testkit::{Server, TIMEOUT, http};

use super::*;

const MARKER: &str = "ann-7f3a91c4@example.com";
/// Is in the payloads of tasks that must stay.
const BYSTANDER: &str = "ben-20d6e85b@example.com";
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];

/// Puts the marker `$1` wherever z4 stores or quotes the data of a task.
const FILL: &str = r#"
z4t queue create mail --events-kept 1000
z4t task push mail "$1" --key "done $1" --key-window 1h --meta "user=$1" > done.id
z4t consume mail --count 1 --exec "echo 'log $1' >&2; echo 'result $1'"
z4t task push mail "$1" --type receipt > dead.id
z4t consume mail --count 1 --nack "error $1" --dead
z4t task cancel $(z4t task push mail "$1")
first=$(z4t task push mail "$1" --key "open $1" --key-window 1h --delay 1d)
z4t task push ship "$1" --after $first
z4t task push ship dependent --after $first > dependent.id
z4t task push running "$1"

# A follow-up and a dead letter wait for a full queue. Another dead letter arrives.
z4t queue create full --max-backlog 1
z4t task push full blocker
z4t task push signups "$1"
z4t consume signups --count 1 --follow-up full --exec "echo '$1'"
for target in full letters; do
    z4t queue create to-$target --dead-letter-queue $target
    z4t task push to-$target "$1"
    z4t consume to-$target --count 1 --nack "error $1" --dead
done
z4t consume letters --count 1 --nack no --dead
z4t batch open pages --on-end reports --payload "$1"
"#;

/// Each of these prints the marker before the erasure.
const READS: [&str; 9] = [
    "task get $(cat done.id)",
    "task wait $(cat done.id)",
    "task get $(cat dead.id) --stale",
    "task search --payload ann-",
    "task export mail ship letters",
    "queue events mail",
    "queue failures mail",
    "queue types mail",
    "sql 'SELECT task_key, last_error, metadata FROM all_tasks'",
];

impl Cluster {
    fn prints_marker(&self, read: &str) -> bool {
        self.bash(&format!("z4t {read} -o json 2>&1 | grep -F \"$1\""), MARKER).is_ok()
    }

    /// Returns the kinds of a host's files that hold `text`, such as `wal` or `compressed runs`.
    fn files_with(&self, server: &Server, text: &str) -> BTreeSet<String> {
        let has_text = |bytes: &[u8]| positions(bytes, text.as_bytes()).next().is_some();
        let mut kinds = BTreeSet::new();
        for path in files_below(&self.servers.folder().join(&server.id)) {
            let kind = path.extension().or(path.file_name()).expect("has a name").display().to_string();
            let bytes = without_final_zeros(std::fs::read(&path).expect("the host has stopped"));

            // This knows none of our formats, so it also finds the frames in unused parts of a file.
            let mut frames = positions(&bytes, &ZSTD_MAGIC).filter_map(|at| decompress(&bytes[at..]));
            if frames.any(|plain| has_text(&plain)) {
                kinds.insert(format!("compressed {kind}"));
            }
            if has_text(&bytes) {
                kinds.insert(kind);
            }
        }
        kinds
    }

    async fn until_replicas_agree(&self) {
        let agrees = |shard: &z4_proto::v1::ShardVerdict| shard.result() == z4_client::Verified::Match;
        until("all replicas have caught up", async || {
            self.client.verify_shards(&[]).await.is_ok_and(|all| all.iter().all(agrees))
        })
        .await;
    }
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    path.read_dir().expect("lists").flat_map(|entry| files_below(&entry.expect("lists").path())).collect()
}

/// Log files are mostly zeros, which an unoptimised test would take seconds to search.
fn without_final_zeros(mut bytes: Vec<u8>) -> Vec<u8> {
    while bytes.ends_with(&[0; 8192]) {
        bytes.truncate(bytes.len() - 4096);
    }
    bytes
}

fn positions(bytes: &[u8], needle: &[u8]) -> impl Iterator<Item = usize> {
    bytes.windows(needle.len()).enumerate().filter_map(move |(at, window)| (window == needle).then_some(at))
}

fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let length = zstd::zstd_safe::find_frame_compressed_size(bytes).ok()?;
    zstd::decode_all(&bytes[..length]).ok()
}

async fn last_vacuum_seconds(server: &Server) -> Option<u64> {
    let (_, page) = http(&server.metrics.address(), "GET /metrics", &[], "").await.ok()?;
    page.lines().find_map(|line| line.strip_prefix("z4_last_vacuum_timestamp_seconds ")?.parse().ok())
}

#[tokio::test]
async fn an_erased_marker_leaves_the_api_and_the_files_of_all_hosts() {
    // Among so many bystanders, one deleted task causes no merge. Stopping writes them to compressed runs.
    let mut z4 = Cluster::start(3).await;
    // A replica that is still joining would get the tasks in a snapshot, and never have them in its log.
    z4.until_replicas_agree().await;
    let payloads = (0..300).map(|number| if number == 150 { MARKER } else { BYSTANDER });
    z4.push_all("backlog", payloads.map(|text| NewTask::new(text.repeat(50)))).await;
    z4.until_replicas_agree().await;
    for server in z4.servers.iter_mut() {
        server.stop().expect("stops");
        server.set("Z4_VACUUM_SECONDS", "2");
    }
    for server in z4.servers.iter() {
        let kinds = z4.files_with(server, MARKER);
        assert!(
            kinds.contains("compressed runs") && kinds.iter().any(|kind| kind.ends_with("wal")),
            "{kinds:?}\n{}",
            server.log()
        );
    }

    z4.servers.start().await.expect("they start");
    assert_eq!(z4.bash(FILL, MARKER), Ok(()));
    z4.next("running").await;
    for read in READS {
        until(read, async || z4.prints_marker(read)).await;
    }

    // One host misses the erasure.
    z4.servers[2].kill().expect("was running");
    let erase = format!("task erase --filter payload:\"{MARKER}\" --timeout 60s");
    assert_eq!(z4.z4t(&format!("{erase} --dry-run")).0, "13 tasks would be erased\n");
    assert!(z4.prints_marker(READS[0]));
    z4.z4t(&format!("{erase} --yes"));
    z4.servers[2].start().expect("starts");
    z4.servers[2].serving(TIMEOUT).await.expect("serves");
    z4.until_replicas_agree().await;

    let erased_at = RealClock::new().wall().0 / 1_000;
    for server in z4.servers.iter() {
        until("a later vacuum has ended", async || last_vacuum_seconds(server).await > Some(erased_at)).await;
    }
    for read in READS.into_iter().chain(["audit", "status", "diagnostic"]) {
        assert!(!z4.prints_marker(read), "{read}");
    }
    assert!(z4.z4t("audit -o json").0.contains("tasks-erased"));
    assert_eq!(z4.bash("z4t task wait $(cat dependent.id) 2>&1 | grep cancelled", ""), Ok(()));
    assert_eq!(z4.client.get_queue("backlog").await.expect("exists").waiting, 299);

    for server in z4.servers.iter_mut() {
        server.kill().expect("was running");
    }
    for server in z4.servers.iter() {
        assert_eq!(z4.files_with(server, MARKER), BTreeSet::new(), "{}", server.id);
        assert!(z4.files_with(server, BYSTANDER).contains("compressed runs"));
        assert!(!server.log().contains(MARKER));
    }
}

#[tokio::test]
async fn task_delete_erases_and_a_filter_needs_consent() {
    const SCRIPT: &str = r#"
export XDG_STATE_HOME=$PWD/state
exits() { code=0; z4t "${@:2}" || code=$?; test $code = $1; }

id=$(z4t task push mail "$1")
z4t task delete $id
exits 3 task get $id
exits 3 task delete $id

# A search by group would miss the finished task.
id=$(z4t task push mail "$1" --group ann)
other=$(z4t task push sms "$1" --group ann)
z4t consume mail --count 1
exits 2 task erase --filter 'group = ann'
exits 2 task erase '' --filter 'group = ann' --yes
z4t task erase mail --filter 'group = ann' --yes
exits 3 task get $id
z4t task get $other
test ! -e state

z4t batch open jobs --on-success reports
[[ $(z4t task erase reports --filter 'state = waiting' --dry-run) == *"0 tasks would"* ]]
[[ $(z4t task erase reports --filter 'state = blocked' --dry-run) == *"1 task would"* ]]

id=$(z4t task push dead "$1" --meta z4.dead.queue=mail --meta z4.dead.key=ann)
z4t task erase dead --key ann
exits 3 task get $id
"#;
    assert_eq!(Cluster::start(1).await.bash(SCRIPT, MARKER), Ok(()));
}
