//! `z4t` as a program, mostly `consume` against a server that the test plays: signals, and the time without a task.
//!
//! Tests wait for what happens: a stream that opens, a byte on stdout, the end of the program. A time is only ever
//! compared from below.

use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};
use z4_proto::partial::PartialTasksService;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::pull_reply::{Message as Out, Opened, Settled, Tasks as Delivered};
use z4_proto::v1::pull_request::Message as In;
use z4_proto::v1::settlement::Verdict;
use z4_proto::v1::tasks_server::TasksServer;
use z4_proto::{reason, v1};
use z4_types::{ErrorKind, Failure, TaskId};

fn z4t() -> Command {
    z4_testkit::begin_test();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_z4t"));
    z4_testkit::isolate(&mut command);
    command.into()
}

/// The server's side of one Pull stream.
struct Session {
    requests: Streaming<v1::PullRequest>,
    replies: mpsc::Sender<Result<v1::PullReply, Status>>,
}

impl Session {
    async fn next(&mut self) -> Option<In> {
        self.requests.message().await.ok().flatten().and_then(|request| request.message)
    }

    async fn send(&self, message: Out) {
        drop(self.replies.send(Ok(v1::PullReply { message: Some(message) })).await);
    }

    /// Answers the request with which the client opens the stream.
    async fn open(&mut self) {
        assert!(matches!(self.next().await, Some(In::Open(_))));
        self.send(Out::Opened(Opened::default())).await;
    }

    /// Delivers one task, with id 1, to the client.
    async fn deliver(&self, payload: Vec<u8>) {
        self.deliver_all([payload]).await;
    }

    /// Delivers one task for each payload, all in one batch. Their ids are 1, 2, 3 and so on.
    async fn deliver_all(&self, payloads: impl IntoIterator<Item = Vec<u8>>) {
        let task = |(payload, number): (Vec<u8>, u64)| v1::LeasedTask {
            id: TaskId(number.into()).to_string(),
            token: number,
            payload: payload.into(),
            ..Default::default()
        };
        let tasks = payloads.into_iter().zip(1..).map(task).collect();
        self.send(Out::Tasks(Delivered { tasks })).await;
    }

    /// Confirms all settlements until the client has closed its side. Returns the tokens that were acked, and those
    /// that were given back.
    async fn serve(mut self) -> (Vec<u64>, Vec<u64>) {
        let (mut acked, mut released) = (Vec::new(), Vec::new());
        while let Some(message) = self.next().await {
            if let In::Settle(settle) = message {
                for word in settle.settlements {
                    match word.verdict {
                        Some(Verdict::Ack(_)) => acked.push(word.token),
                        Some(Verdict::Release(_)) => released.push(word.token),
                        other => assert!(matches!(other, Some(Verdict::Extend(_))), "{other:?}"),
                    }
                }
                self.send(Out::Settled(Settled { seq: settle.seq, ..Default::default() })).await;
            }
        }
        released.sort_unstable();
        (acked, released)
    }
}

struct Fake {
    address: String,
    pulls: mpsc::UnboundedReceiver<Session>,
}

struct Service {
    pulls: mpsc::UnboundedSender<Session>,
}

impl Fake {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("bound").to_string();
        let (pulls_in, pulls) = mpsc::unbounded_channel();
        let service = TasksServer::new(Service { pulls: pulls_in });
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { address, pulls }
    }

    async fn pull(&mut self) -> Session {
        self.pulls.recv().await.expect("the server runs")
    }

    /// Starts `z4t consume` with these arguments.
    fn consume(&self, args: &[&str]) -> Child {
        z4t()
            .args(["-t", &self.address, "-q", "jobs", "--timeout", "1h", "consume"])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the program was built")
    }
}

type Replies = Pin<Box<dyn Stream<Item = Result<v1::PullReply, Status>> + Send>>;
type Served<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl PartialTasksService for Service {
    type PushStream = Pin<Box<dyn Stream<Item = Result<v1::PushReply, Status>> + Send>>;
    type PullStream = Replies;

    async fn pull(&self, requests: Request<Streaming<v1::PullRequest>>) -> Served<Replies> {
        let (replies, stream) = mpsc::channel(64);
        drop(self.pulls.send(Session { requests: requests.into_inner(), replies }));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
    async fn push(&self, _: Request<Streaming<v1::PushRequest>>) -> Served<Self::PushStream> {
        Err(Status::unimplemented("not faked"))
    }
    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> Served<v1::GetTaskResponse> {
        let v1::GetTaskRequest { id, stale, .. } = request.into_inner();
        let task = Some(v1::Task { id, ..Default::default() });
        Ok(Response::new(v1::GetTaskResponse { task, freshness: freshness(stale), ..Default::default() }))
    }
    /// Returns two pages with one task each.
    async fn list_tasks(&self, request: Request<v1::ListTasksRequest>) -> Served<v1::ListTasksResponse> {
        let request = request.into_inner();
        let last = !request.page_token.is_empty();
        let task = v1::Task { id: TaskId(1 + u128::from(last)).to_string(), ..Default::default() };
        Ok(Response::new(v1::ListTasksResponse {
            tasks: vec![task],
            next_page_token: if last { String::new() } else { "next".into() },
            freshness: freshness(request.stale),
            ..Default::default()
        }))
    }
}

fn freshness(stale: bool) -> Option<v1::Freshness> {
    let time = Some(z4_proto::convert::timestamp(z4_types::Millis(1_000)));
    stale.then(|| v1::Freshness { host: "b".into(), applied: 7, time })
}

/// Sends a signal to the program, with the `kill` command of the shell.
async fn signal(child: &Child, name: &str) {
    let pid = child.id().expect("it runs");
    let sent = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status().await;
    assert!(sent.expect("a shell").success());
}

async fn end(child: &mut Child) -> ExitStatus {
    // Far below the --timeout of an hour, far above what a busy machine needs.
    let ended = tokio::time::timeout(Duration::from_secs(60), child.wait()).await;
    ended.expect("it must not wait for the server or the reader").expect("a child")
}

#[tokio::test]
async fn a_timeout_names_the_host_that_has_not_answered() {
    let fake = Fake::start().await;
    let mut command = z4t();
    command.args(["-t", &fake.address, "--timeout", "1s", "consume", "jobs", "--count", "1"]);

    let output = command.output().await.expect("the program was built");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(&fake.address), "{stderr}");
}

#[tokio::test]
async fn a_signal_ends_it_while_the_stream_is_not_open_yet() {
    for name in ["INT", "TERM"] {
        let mut fake = Fake::start().await;
        let mut child = fake.consume(&[]);
        // It came, so the program listens for signals; its opening is never answered.
        let session = fake.pull().await;
        signal(&child, name).await;
        assert_eq!(end(&mut child).await.code(), Some(0), "{name}");
        drop(session);
    }
}

#[tokio::test]
async fn a_signal_ends_it_while_nobody_reads_and_what_was_not_seen_is_given_back() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.pull().await;
    session.open().await;
    // Far more than a pipe holds.
    session.deliver(vec![b'x'; 1 << 20]).await;
    let stdout = child.stdout.as_mut().expect("piped");
    stdout.read_u8().await.expect("the line has begun");
    signal(&child, "INT").await;
    let served = tokio::spawn(session.serve());
    assert_eq!(end(&mut child).await.code(), Some(0));
    assert_eq!(
        served.await.expect("no panic"),
        (vec![], vec![1]),
        "nobody saw the line, so nothing is acked"
    );
}

async fn read_line(stdout: &mut ChildStdout) {
    while stdout.read_u8().await.expect("a line") != b'\n' {}
}

/// In `consume | head -1`, the reader ends after the first line. Tasks that it has not read must be given back.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux tells what was left in a closed pipe")]
async fn what_a_reader_that_goes_away_has_not_read_is_given_back() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.pull().await;
    session.open().await;
    // The second line is more than a pipe holds, so it waits for a reader however slow this test is.
    session.deliver_all([vec![b'a'], vec![b'b'; 1 << 20], vec![b'c']]).await;
    let mut stdout = child.stdout.take().expect("piped");
    read_line(&mut stdout).await;
    drop(stdout);
    let served = tokio::spawn(session.serve());
    assert_eq!(end(&mut child).await.code(), Some(0));
    assert_eq!(served.await.expect("no panic"), (vec![1], vec![2, 3]), "the line that was read is acked");
}

#[tokio::test]
async fn a_task_that_is_revoked_while_it_waits_for_the_reader_is_not_printed() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&["--count", "2"]);
    let mut session = fake.pull().await;
    session.open().await;
    session.deliver_all([vec![b'a'; 100_000], vec![b'b']]).await;
    let leases = vec![v1::Revocation { token: 2, reason: v1::RevocationReason::Cancelled.into() }];
    session.send(Out::Revoked(v1::pull_reply::Revoked { leases })).await;
    let task = v1::LeasedTask { id: TaskId(3).to_string(), token: 3, ..Default::default() };
    // The first line blocks the output until the program's sign of life, long after it has read the revocation.
    while !matches!(session.next().await.expect("open"), In::Credit(credit) if credit.tasks == 0) {}
    let mut stdout = child.stdout.take().expect("piped");
    read_line(&mut stdout).await;
    session.send(Out::Tasks(Delivered { tasks: vec![task] })).await;
    let served = tokio::spawn(session.serve());
    let mut printed = String::new();
    stdout.read_to_string(&mut printed).await.expect("text");
    assert_eq!((printed.lines().count(), served.await.expect("no panic").0), (1, vec![1, 3]));
}

#[tokio::test]
async fn it_ends_when_nobody_reads_though_there_is_nothing_to_print() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.pull().await;
    session.open().await;
    session.deliver(vec![b'a']).await;
    let mut stdout = child.stdout.take().expect("piped");
    read_line(&mut stdout).await;
    drop(stdout);
    assert_eq!(session.serve().await, (vec![1], vec![]));
    assert_eq!(end(&mut child).await.code(), Some(0));
}

/// `--idle` does not count the time that it takes to open the stream.
#[tokio::test]
async fn idle_begins_when_the_stream_is_open() {
    let mut fake = Fake::start().await;
    let idle = Duration::from_millis(300);
    let mut child = fake.consume(&["--idle", "300ms"]);
    // The server makes it wait longer than that before it opens the second stream.
    let failure =
        Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, "election").with_retry_after(idle * 2);
    drop(fake.pull().await.replies.send(Err(failure.to_status())).await);
    let mut session = fake.pull().await;
    session.open().await;
    let opened_at = Instant::now();
    assert_eq!(session.serve().await, (vec![], vec![]));
    assert!(opened_at.elapsed() >= idle, "ended {:?} after it began", opened_at.elapsed());
    assert_eq!(end(&mut child).await.code(), Some(0));
}

/// `--idle` does not count the time that the reader of our output needs for a line.
#[tokio::test]
async fn idle_begins_again_when_a_line_is_out() {
    let mut fake = Fake::start().await;
    // The megabyte has to arrive within this time.
    let idle = Duration::from_secs(3);
    let mut child = fake.consume(&["--idle", "3s"]);
    let mut session = fake.pull().await;
    session.open().await;
    session.deliver(vec![b'x'; 1 << 20]).await;
    let mut stdout = child.stdout.take().expect("piped");
    let begun_at = Instant::now();
    stdout.read_u8().await.expect("the line has begun");
    // A reader that takes longer than the idle time for one line.
    let mut pace = tokio::time::interval(idle / 100);
    while begun_at.elapsed() < idle * 2 {
        stdout.read_u8().await.expect("a megabyte is longer");
        pace.tick().await;
    }
    let out_at = Instant::now();
    let (served, rest) = tokio::join!(tokio::spawn(session.serve()), async {
        let mut rest = Vec::new();
        stdout.read_to_end(&mut rest).await.map(|_| rest)
    });
    assert_eq!(served.expect("no panic"), (vec![1], vec![]), "acked");
    assert!(rest.expect("the rest of the line").ends_with(b"\n"));
    assert!(out_at.elapsed() >= idle, "ended {:?} after the line", out_at.elapsed());
    assert_eq!(end(&mut child).await.code(), Some(0));
}

#[tokio::test]
async fn words_about_a_key_need_the_key() {
    for args in [&["push", "jobs", "hello", "--key-policy", "keep"][..], &["get", "--key", "order-7"][..]] {
        let output = z4t().arg("task").args(args).output().await.expect("the program was built");
        assert_eq!(output.status.code(), Some(2), "{args:?}");
    }
}

#[tokio::test]
async fn stale_is_asked_for_and_the_answer_says_how_fresh_it_is() {
    let fake = Fake::start().await;
    let id = TaskId(1).to_string();
    let run = async |args: &[&str]| {
        let target = ["-t", &fake.address, "task"];
        let program = z4t().args(target).args(args).output().await;
        let output = program.expect("the program was built");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        assert_eq!(output.status.code(), Some(0));
        (text(output.stdout), text(output.stderr))
    };
    let fresh = r#""freshness":{"host":"b","applied":7,"time":"1970-01-01T00:00:01.000Z"}"#;
    let (data, _) = run(&["get", &id, "--stale", "-o", "json"]).await;
    assert!(data.contains(fresh), "{data}");
    let (data, _) = run(&["list", "jobs", "--stale", "-o", "json"]).await;
    assert_eq!(data.matches(fresh).count(), 2, "on every page: {data}");
    let (data, talk) = run(&["get", &id, "--stale"]).await;
    assert!(talk.contains("host b") && talk.contains("entry 7") && !data.contains("host b"), "{talk}");
    for plain in [&["get", &id, "-o", "json"][..], &["list", "jobs", "-o", "json"]] {
        let (data, talk) = run(plain).await;
        assert!(data.contains(&id) && !data.contains("freshness") && talk.is_empty(), "{data}{talk}");
    }
}
