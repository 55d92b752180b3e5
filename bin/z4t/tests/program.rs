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
use z4_proto::v1::tasks_server::TasksServer;
use z4_proto::v1::work_reply::{Begin, Ended, LeaderStatus, Stop};
use z4_proto::v1::work_request::finished::Outcome;
use z4_proto::v1::workers_server::{Workers, WorkersServer};
use z4_proto::{reason, v1};
use z4_types::{ErrorKind, Failure, TaskId};

fn z4t() -> Command {
    z4_testkit::begin_test();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_z4t"));
    z4_testkit::isolate(&mut command);
    command.into()
}

/// The number of the program's only handler.
const HANDLER: u32 = 1;

/// The server's side of one Work stream.
struct Session {
    requests: Streaming<v1::WorkRequest>,
    replies: mpsc::Sender<Result<v1::WorkReply, Status>>,
    /// The runs that were acked, and those that were given back.
    acked: Vec<u64>,
    released: Vec<u64>,
}

impl Session {
    async fn send(&self, reply: v1::WorkReply) {
        drop(self.replies.send(Ok(reply)).await);
    }

    /// Answers the request with which the client opens the stream.
    async fn open(&mut self) {
        assert!(self.requests.message().await.expect("no error").expect("a request").open.is_some());
        self.send(v1::WorkReply { ready: vec![HANDLER], ..Default::default() }).await;
    }

    /// Delivers one task, with id 1, to the client.
    async fn deliver(&self, payload: Vec<u8>) {
        self.deliver_all([payload]).await;
    }

    /// Delivers one task for each payload, all in one reply. Their ids and runs are 1, 2, 3 and so on.
    async fn deliver_all(&self, payloads: impl IntoIterator<Item = Vec<u8>>) {
        let begin = (1..).zip(payloads).map(|(run, payload)| begin(run, payload)).collect();
        self.send(v1::WorkReply { begin, ..Default::default() }).await;
    }

    /// Answers one request, and confirms its outcomes. Returns whether the client is still there.
    async fn answer(&mut self) -> bool {
        let request = self.requests.message().await.ok().flatten();
        let Some(request) = request.filter(|request| !request.goodbye) else { return false };
        for finished in &request.finished {
            match &finished.outcome {
                Some(Outcome::Ack(_)) => self.acked.push(finished.run),
                Some(Outcome::Release(_)) => self.released.push(finished.run),
                other => panic!("not expected: {other:?}"),
            }
        }

        let draining = request.handlers.iter().filter(|handler| handler.draining);
        let reply = v1::WorkReply {
            confirmed: request.finished.iter().map(|finished| finished.run).collect(),
            ended: draining.map(|handler| Ended { handler: handler.number, failure: None }).collect(),
            ..Default::default()
        };
        self.send(reply).await;
        true
    }

    /// Answers until the client has left. Returns the runs that were acked, and those that were given back.
    async fn serve(mut self) -> (Vec<u64>, Vec<u64>) {
        while self.answer().await {}
        self.released.sort_unstable();
        (self.acked, self.released)
    }
}

fn begin(run: u64, payload: Vec<u8>) -> Begin {
    let id = TaskId(run.into()).to_string();
    let task = v1::LeasedTask { id, token: run, payload: payload.into(), ..Default::default() };
    Begin { run, handler: HANDLER, queue: "jobs".into(), task: Some(task), ..Default::default() }
}

struct Fake {
    address: String,
    sessions: mpsc::UnboundedReceiver<Session>,
}

#[derive(Clone)]
struct Service {
    sessions: mpsc::UnboundedSender<Session>,
}

impl Fake {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("bound").to_string();
        let (sessions_in, sessions) = mpsc::unbounded_channel();
        let service = Service { sessions: sessions_in };
        let server = tonic::transport::Server::builder()
            .add_service(TasksServer::new(service.clone()))
            .add_service(WorkersServer::new(service));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { address, sessions }
    }

    async fn work(&mut self) -> Session {
        self.sessions.recv().await.expect("the server runs")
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

type Replies<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
type Served<T> = Result<Response<T>, Status>;

/// Keeps the program from leaving while the test is busy with its output.
async fn send_heartbeats(replies: mpsc::WeakSender<Result<v1::WorkReply, Status>>) {
    let mut heartbeat = tokio::time::interval(Duration::from_secs(1));
    while let Some(replies) = replies.upgrade() {
        drop(replies.try_send(Ok(v1::WorkReply::default())));
        drop(replies);
        heartbeat.tick().await;
    }
}

#[tonic::async_trait]
impl Workers for Service {
    type WorkStream = Replies<v1::WorkReply>;

    async fn work(&self, requests: Request<Streaming<v1::WorkRequest>>) -> Served<Self::WorkStream> {
        let (replies, stream) = mpsc::channel(64);
        tokio::spawn(send_heartbeats(replies.downgrade()));
        let requests = requests.into_inner();
        drop(self.sessions.send(Session { requests, replies, acked: Vec::new(), released: Vec::new() }));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}

#[tonic::async_trait]
impl PartialTasksService for Service {
    type PushStream = Replies<v1::PushReply>;
    type PullStream = Replies<v1::PullReply>;

    async fn pull(&self, _: Request<Streaming<v1::PullRequest>>) -> Served<Self::PullStream> {
        Err(Status::unimplemented("not faked"))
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
        let session = fake.work().await;
        signal(&child, name).await;
        assert_eq!(end(&mut child).await.code(), Some(0), "{name}");
        drop(session);
    }
}

#[tokio::test]
async fn a_signal_ends_it_while_nobody_reads_and_what_was_not_seen_is_given_back() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.work().await;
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
    let mut session = fake.work().await;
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
async fn a_line_is_not_acked_however_long_it_waits_in_the_pipe() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.work().await;
    session.open().await;
    session.deliver(vec![b'a']).await;
    // These requests are heartbeats, a second apart.
    for _ in 0..2 {
        assert!(session.answer().await);
    }
    drop(child.stdout.take());
    assert_eq!(session.serve().await, (vec![], vec![1]));
    assert_eq!(end(&mut child).await.code(), Some(0));
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux lets a writer take a line back")]
async fn a_signal_takes_back_the_line_that_waits_in_the_pipe() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.work().await;
    session.open().await;
    session.deliver(vec![b'a']).await;
    let stdout = child.stdout.take().expect("piped");
    let unread = || rustix::io::ioctl_fionread(&stdout).expect("a pipe");
    z4_testkit::until("the line is written", async || unread() > 0).await;

    signal(&child, "TERM").await;
    assert_eq!(session.serve().await, (vec![], vec![1]));
    assert_eq!((end(&mut child).await.code(), unread()), (Some(0), 0));
}

#[tokio::test]
async fn a_task_that_is_revoked_while_it_waits_for_the_reader_is_not_printed() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&["--count", "2"]);
    let mut session = fake.work().await;
    session.open().await;
    session.deliver_all([vec![b'a'; 100_000], vec![b'b']]).await;
    let stop = vec![Stop { run: 2, reason: v1::StopReason::Cancelled.into() }];
    session.send(v1::WorkReply { stop, ..Default::default() }).await;
    // The first line blocks the output until the second task has come back.
    while session.released.is_empty() {
        assert!(session.answer().await);
    }
    let mut stdout = child.stdout.take().expect("piped");
    read_line(&mut stdout).await;
    session.send(v1::WorkReply { begin: vec![begin(3, Vec::new())], ..Default::default() }).await;
    let served = tokio::spawn(session.serve());
    let mut printed = String::new();
    stdout.read_to_string(&mut printed).await.expect("text");
    assert_eq!((printed.lines().count(), served.await.expect("no panic").0), (1, vec![1, 3]));
}

#[tokio::test]
async fn it_ends_when_nobody_reads_though_there_is_nothing_to_print() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&[]);
    let mut session = fake.work().await;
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
    drop(fake.work().await.replies.send(Err(failure.to_status())).await);
    let mut session = fake.work().await;
    session.open().await;
    let opened_at = Instant::now();
    assert_eq!(session.serve().await, (vec![], vec![]));
    assert!(opened_at.elapsed() >= idle, "ended {:?} after it began", opened_at.elapsed());
    assert_eq!(end(&mut child).await.code(), Some(0));
}

/// No tasks arrive during an election, but that doesn't mean that the queue is empty.
#[tokio::test]
async fn idle_does_not_count_the_time_without_a_leader() {
    let mut fake = Fake::start().await;
    let mut child = fake.consume(&["--idle", "1s"]);
    let mut session = fake.work().await;
    let status = |queue: &str| v1::WorkReply {
        leader_statuses: vec![LeaderStatus { handler: HANDLER, leaderless_queue: queue.into() }],
        ..Default::default()
    };
    session.send(v1::WorkReply { ready: vec![HANDLER], ..status("jobs") }).await;

    // After the first request, the program sends a heartbeat each second.
    for _ in 0..3 {
        assert!(session.answer().await);
    }
    let recovered_at = Instant::now();
    session.send(status("")).await;
    session.serve().await;
    assert!(recovered_at.elapsed() >= Duration::from_secs(1), "ended after {:?}", recovered_at.elapsed());
    assert_eq!(end(&mut child).await.code(), Some(0));
}

/// One shard may be down, while the queues that match a pattern are in others.
#[tokio::test]
async fn it_does_not_give_up_on_a_missing_leader_while_tasks_arrive() {
    let mut fake = Fake::start().await;
    let mut command = z4t();
    command.args(["-t", &fake.address, "--timeout", "3s", "consume", "jobs/*", "--count", "2"]);
    let mut child = command.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("the program was built");

    let mut session = fake.work().await;
    let leader_statuses = vec![LeaderStatus { handler: HANDLER, leaderless_queue: "jobs/*".into() }];
    let begin_first = vec![begin(1, Vec::new())];
    session.send(v1::WorkReply { leader_statuses, begin: begin_first, ..Default::default() }).await;

    // Most of these requests are heartbeats, a second apart.
    for _ in 0..7 {
        assert!(session.answer().await);
    }
    session.send(v1::WorkReply { begin: vec![begin(2, Vec::new())], ..Default::default() }).await;
    assert_eq!(session.serve().await, (vec![1, 2], vec![]));
    assert_eq!(end(&mut child).await.code(), Some(0));
}

/// `--idle` does not count the time that the reader of our output needs for a line.
#[tokio::test]
async fn idle_begins_again_when_a_line_is_out() {
    let mut fake = Fake::start().await;
    // The megabyte has to arrive within this time.
    let idle = Duration::from_secs(3);
    let mut child = fake.consume(&["--idle", "3s"]);
    let mut session = fake.work().await;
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
