//! Makes the same call to a secured host over gRPC or over the JSON gateway, so that each test of rights covers both.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};
use z4_net::ClientTls;
use z4_port::JsonTranscoder;
use z4_proto::gather;
use z4_testkit::TIMEOUT;

use super::client::{Raw, path};
use super::hosts::Member;
use super::values::types;
use crate::json::converter;

/// Every method, and its path in the gateway.
pub(super) const METHODS: [(&str, &str); 48] = [
    ("KV/Range", "kv/range"),
    ("KV/Put", "kv/put"),
    ("KV/DeleteRange", "kv/deleterange"),
    ("KV/Txn", "kv/txn"),
    ("KV/Compact", "kv/compaction"),
    ("Watch/Watch", "watch"),
    ("Lease/LeaseGrant", "lease/grant"),
    ("Lease/LeaseRevoke", "lease/revoke"),
    ("Lease/LeaseKeepAlive", "lease/keepalive"),
    ("Lease/LeaseTimeToLive", "lease/timetolive"),
    ("Lease/LeaseLeases", "lease/leases"),
    ("Cluster/MemberAdd", "cluster/member/add"),
    ("Cluster/MemberRemove", "cluster/member/remove"),
    ("Cluster/MemberUpdate", "cluster/member/update"),
    ("Cluster/MemberList", "cluster/member/list"),
    ("Cluster/MemberPromote", "cluster/member/promote"),
    ("Maintenance/Alarm", "maintenance/alarm"),
    ("Maintenance/Status", "maintenance/status"),
    ("Maintenance/Defragment", "maintenance/defragment"),
    ("Maintenance/Hash", "maintenance/hash"),
    ("Maintenance/HashKV", "maintenance/hashkv"),
    ("Maintenance/Snapshot", "maintenance/snapshot"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership"),
    ("Maintenance/Downgrade", "maintenance/downgrade"),
    ("Auth/AuthEnable", "auth/enable"),
    ("Auth/AuthDisable", "auth/disable"),
    ("Auth/AuthStatus", "auth/status"),
    ("Auth/Authenticate", "auth/authenticate"),
    ("Auth/UserAdd", "auth/user/add"),
    ("Auth/UserGet", "auth/user/get"),
    ("Auth/UserList", "auth/user/list"),
    ("Auth/UserDelete", "auth/user/delete"),
    ("Auth/UserChangePassword", "auth/user/changepw"),
    ("Auth/UserGrantRole", "auth/user/grant"),
    ("Auth/UserRevokeRole", "auth/user/revoke"),
    ("Auth/RoleAdd", "auth/role/add"),
    ("Auth/RoleGet", "auth/role/get"),
    ("Auth/RoleList", "auth/role/list"),
    ("Auth/RoleDelete", "auth/role/delete"),
    ("Auth/RoleGrantPermission", "auth/role/grant"),
    ("Auth/RoleRevokePermission", "auth/role/revoke"),
    ("v3lockpb.Lock/Lock", "lock/lock"),
    ("v3lockpb.Lock/Unlock", "lock/unlock"),
    ("v3electionpb.Election/Campaign", "election/campaign"),
    ("v3electionpb.Election/Proclaim", "election/proclaim"),
    ("v3electionpb.Election/Leader", "election/leader"),
    ("v3electionpb.Election/Observe", "election/observe"),
    ("v3electionpb.Election/Resign", "election/resign"),
];
/// The methods that take a stream of requests. The caller keeps it open.
const TALKING: [&str; 2] = ["Watch/Watch", "Lease/LeaseKeepAlive"];

pub(super) static SCHEMA: LazyLock<JsonTranscoder> = LazyLock::new(converter);

/// A message in the JSON of protobuf, or the code and the text of an error.
pub(super) type Answer = Result<Value, (Code, String)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Grpc,
    Json,
}

/// Somebody who calls one host. Each call has a connection of its own.
#[derive(Clone)]
pub(super) struct Caller {
    way: Way,
    address: String,
    tls: ClientTls,
    token: Option<String>,
}

/// The answers to one call.
pub(super) struct Answers(BoxStream<'static, Answer>);

impl Caller {
    /// Returns a caller who trusts the host, and is not logged in.
    pub(super) fn new(way: Way, host: &Member) -> Self {
        Self { way, address: host.address(), tls: host.client_tls(), token: None }
    }

    pub(super) fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Returns the token for a name and a password.
    pub(super) async fn log_in(&self, name: &str, password: &str) -> Result<String, (Code, String)> {
        let answer = self.call("Auth/Authenticate", json!({"name": name, "password": password})).await?;
        Ok(answer["token"].as_str().expect("there is a token").to_owned())
    }

    /// Calls a method, and returns its first answer.
    pub(super) async fn call(&self, method: &str, request: Value) -> Answer {
        self.open(method, &[request]).await.next().await.expect("there is an answer")
    }

    /// Makes a call that must succeed.
    pub(super) async fn ok(&self, method: &str, request: Value) -> Value {
        let answer = self.call(method, request.clone()).await;
        answer.unwrap_or_else(|error| panic!("{method} {request} over {:?}: {error:?}", self.way))
    }

    /// Makes a call that must fail with this code and this text of etcd.
    pub(super) async fn fails(&self, method: &str, request: Value, (code, text): (Code, &str)) {
        let answer = self.call(method, request.clone()).await;
        assert_eq!(
            answer,
            Err((code, format!("etcdserver: {text}"))),
            "{method} {request} over {:?}",
            self.way
        );
    }

    /// Sends the requests of a stream.
    pub(super) async fn open(&self, method: &str, requests: &[Value]) -> Answers {
        let opened = async {
            match self.way {
                Way::Grpc => self.grpc(method, requests).await,
                Way::Json => self.json(method, requests).await,
            }
        };
        Answers(timeout(TIMEOUT, opened).await.expect("is answered"))
    }

    async fn grpc(&self, method: &str, requests: &[Value]) -> BoxStream<'static, Answer> {
        let (input, output) = types(&SCHEMA, method.rsplit('.').next().expect("there is a last part"));
        let encode = |request| Bytes::from(SCHEMA.to_protobuf(input.clone(), request).expect("is valid"));
        let sent = stream::iter(requests.iter().map(encode).collect::<Vec<_>>());
        let mut request = Request::new(sent.chain(stream::pending().take(TALKING.contains(&method).into())));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("is ASCII"));
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).expect("an address");
        let mut client = Grpc::new(gather::secured_channel(&endpoint, &self.tls));
        client.ready().await.expect("connects");
        let answers = client.streaming(request, path(method), Raw).await.map(tonic::Response::into_inner);
        let decode = move |bytes: Bytes| {
            serde_json::from_str(&SCHEMA.to_json(output.clone(), &bytes).expect("a message")).expect("JSON")
        };
        let refusal = |status: Status| (status.code(), status.message().to_owned());
        stream::iter([answers]).try_flatten().map_ok(decode).map_err(refusal).boxed()
    }

    async fn json(&self, method: &str, requests: &[Value]) -> BoxStream<'static, Answer> {
        let (_, path) = METHODS.iter().find(|(known, _)| *known == method).expect("is in the list");
        let body: String = requests.iter().map(Value::to_string).collect();
        let length = body.len() + usize::from(TALKING.contains(&method));
        let token =
            self.token.as_ref().map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        // With version 1.0 the answer is not sent in chunks.
        let request = format!("POST /v3/{path} HTTP/1.0\r\n{token}Content-Length: {length}\r\n\r\n{body}");
        let mut socket = self.tls.dial(&self.address, &[b"http/1.1"], TIMEOUT).await.expect("connects");
        socket.write_all(request.as_bytes()).await.expect("sends");
        socket.flush().await.expect("sends");
        let lines = stream::unfold(BufReader::new(socket).lines(), async |mut lines| {
            lines.next_line().await.ok().flatten().map(|line| (line, lines))
        });
        let body = lines.skip_while(|line| std::future::ready(!line.starts_with('{')));
        body.map(|line| answer_in(&serde_json::from_str(&line).expect("JSON"))).boxed()
    }
}

impl Answers {
    /// Waits for the next answer, or for the end of the call.
    pub(super) async fn next(&mut self) -> Option<Answer> {
        timeout(TIMEOUT, self.0.next()).await.expect("something comes")
    }

    /// Waits for the next answer, which must be a message.
    pub(super) async fn message(&mut self) -> Value {
        self.next().await.expect("the stream is open").expect("is no error")
    }
}

/// Reads a line of the gateway. Streams have another form than single answers.
fn answer_in(line: &Value) -> Answer {
    let (code, message) = match &line["error"] {
        Value::Null => return Ok(line.get("result").unwrap_or(line).clone()),
        Value::String(_) => (&line["code"], &line["message"]),
        error => (&error["grpc_code"], &error["message"]),
    };
    Err((Code::from(code.as_i64().expect("a code") as i32), message.as_str().expect("a text").to_owned()))
}

/// Returns a key or a value as JSON has it.
pub(super) fn bytes(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}
