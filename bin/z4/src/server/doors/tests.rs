//! Calls every method of every door with a policy that allows nothing. Each must ask the policy, and be refused.
//!
//! `verbs.txt` lists what each method asks for. If a new method is missing there, the failure shows the new list.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt as _, stream};
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind as FieldKind, MessageDescriptor, MethodDescriptor, Value,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use z4_host::{Config, Host};
use z4_net::Listener;
use z4_service::{Caller, Policy, Resource, Service, Verb, with_keys, with_tasks};
use z4_types::{Failure, Kind, TaskId};

/// Services that need no login, because load balancers and tools use them first.
const OPEN: [&str; 2] = ["grpc.health.", "grpc.reflection."];

/// Allows nothing, and notes what it was asked.
#[derive(Clone, Default)]
struct Nothing(Arc<Mutex<BTreeSet<String>>>);

impl Policy for Nothing {
    fn authorize(&self, _: &Caller, verb: Verb, resource: Resource<'_>) -> Result<(), Failure> {
        let asked = format!("{verb:?} {resource:?}");
        self.0.lock().expect("no panic").insert(asked.split('(').next().expect("has a part").to_owned());
        Err(Failure::new(Kind::Denied, "DENIED", "nothing is allowed"))
    }
}

impl Nothing {
    /// Returns the line of `verbs.txt` for the call that has just ended.
    fn line(&self, method: &str, is_refused: bool) -> String {
        let asked = Vec::from_iter(std::mem::take(&mut *self.0.lock().expect("no panic"))).join(", ");
        let problem = if asked.is_empty() || !is_refused { "UNPROTECTED" } else { "" };
        format!("{method:<50} {asked}{problem}\n")
    }
}

/// Returns a request that is valid enough to reach the policy. The names of its fields decide.
fn example(descriptor: &MessageDescriptor) -> DynamicMessage {
    const PARTS: &str = "task tasks open settlements ack update settings policy schedule \
        selection grace create_request success request_put leader";
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let is_nested = ["NewTask", "TaskUpdate"].contains(&descriptor.name());
        let value = match (field.kind(), field.name()) {
            (FieldKind::String, "id" | "ids") => Value::String(TaskId(1).to_string()),
            // These requests name their tasks in one of several ways.
            (_, "queue" | "selection")
                if ["id", "ids"].map(|name| descriptor.get_field_by_name(name)) != [None, None]
                    && descriptor.name() != "Open" =>
            {
                continue;
            }
            (
                FieldKind::String,
                "queue" | "name" | "group" | "pattern" | "host" | "shard" | "kind" | "from" | "to"
                | "server_id",
            ) if !is_nested => Value::String("a".into()),
            (FieldKind::String, "address") => Value::String("127.0.0.1:1".into()),
            (FieldKind::String, "peerURLs") => Value::String("http://127.0.0.1:1".into()),
            (FieldKind::String, "cron") => Value::String("@daily".into()),
            (FieldKind::String, "statement") => Value::String("SELECT * FROM queues".into()),
            (FieldKind::Bytes, "key" | "name" | "payload") => Value::Bytes("a".into()),
            (FieldKind::Uint32, "max_attempts") => Value::U32(1),
            (FieldKind::Uint64, "token") => Value::U64(1),
            (FieldKind::Message(part), name) if PARTS.split(' ').any(|known| known == name) => {
                Value::Message(example(&part))
            }
            _ => continue,
        };
        message.set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
    }
    message
}

/// Calls a method, and returns whether the call is refused.
async fn is_refused(channel: &Channel, method: &MethodDescriptor) -> bool {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let more = stream::pending().take(method.is_client_streaming().into());
    let request = Request::new(stream::iter([example(&method.input())]).chain(more));
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("connects");
    // A push stream goes on after a refused batch. No other method should get as far as an answer.
    let codec = tonic_prost::ProstCodec::<_, z4_proto::v1::PushReply>::default();
    let answer = async {
        client.streaming(request, path.parse().expect("a path"), codec).await?.into_inner().message().await
    };
    match answer.await {
        Ok(answer) => method.name() == "Push" && answer.is_some_and(|push| push.failure.is_some()),
        Err(status) => {
            println!("{path}: {}", status.message());
            status.code() == Code::PermissionDenied
        }
    }
}

/// Sends a request of plain HTTP, and returns whether it is refused.
async fn is_refused_over_http(address: &str, line: &str, body: &str) -> bool {
    let (mut stream, mut answer) =
        (z4_net::dial(address, z4_testkit::PATIENCE).await.expect("connects"), String::new());
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await.expect("sends");
    stream.read_to_string(&mut answer).await.expect("is answered");
    answer.contains("nothing is allowed")
}

/// Returns the services that reflection lists.
async fn reflected(channel: &Channel) -> BTreeSet<String> {
    let list = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let answers =
        ServerReflectionClient::new(channel.clone()).server_reflection_info(stream::iter([list])).await;
    let answer = answers.expect("opens").into_inner().message().await.expect("answers").expect("once");
    let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
        panic!("no list")
    };
    list.service.into_iter().map(|service| service.name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_of_every_door_has_a_verb_and_a_resource() {
    let dir = tempfile::tempdir().expect("a directory");
    let host =
        Host::start(with_keys(with_tasks(Config::new("a", &dir, "127.0.0.1:0"), 1))).await.expect("starts");
    let (policy, (_stop, stopping)) = (Nothing::default(), tokio::sync::watch::channel(false));
    let service = Service::with_policy(host.handle().clone(), stopping, policy.clone());
    let doors = super::open(&service, z4_mysql::Config::default(), z4_kv::Retention::default());
    let mut pool = DescriptorPool::global();
    doors.port.descriptors().for_each(|files| pool.decode_file_descriptor_set(files).expect("is valid"));
    let served: BTreeSet<String> = doors.port.names().map(str::to_owned).collect();
    let bind = async || {
        let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
        (listener.local_addr().expect("is bound").to_string(), listener)
    };
    let ((address, listener), (mysql, sql_listener)) = (bind().await, bind().await);
    tokio::spawn(doors.port.serve(listener));
    tokio::spawn(doors.sql.serve(sql_listener, None));
    let channel = Channel::from_shared(format!("http://{address}")).expect("an address").connect_lazy();

    // `verbs.txt` then proves that neither has a service for hosts.
    let mut services = reflected(&channel).await;
    services.retain(|name| !OPEN.iter().any(|open| name.starts_with(open)));
    assert_eq!(services, served);
    let mut lines = String::new();
    for service in &served {
        for method in pool.get_service_by_name(service).expect("is described").methods() {
            let is_refused = is_refused(&channel, &method).await;
            lines += &policy.line(method.full_name(), is_refused);
        }
    }
    // The other paths of etcd's gateway call the methods above.
    for (line, body) in [
        ("GET /metrics", ""),
        ("POST /v3/kv/range", r#"{"key":"YQ=="}"#),
        ("POST /v3/kv/put", r#"{"key":"YQ=="}"#),
        ("POST /v3/watch", r#"{"create_request":{"key":"YQ=="}}"#),
        ("POST /v3/lease/keepalive", r#"{"ID":1}"#),
        ("POST /v3/election/observe", r#"{"name":"YQ=="}"#),
        ("POST /v3/maintenance/snapshot", "{}"),
    ] {
        let is_refused = is_refused_over_http(&address, line, body).await;
        lines += &policy.line(line, is_refused);
    }
    let statements = tokio::task::spawn_blocking(move || {
        let mut client = z4_mysql::client::Client::connect(&mysql, "ann", "").expect("connects");
        let select = |table: z4_sql::Table| match table.name() {
            "tasks" => format!("SELECT * FROM tasks WHERE id = '{}'", TaskId(1)),
            "processlist" => "SHOW PROCESSLIST".to_owned(),
            name => format!("SELECT * FROM `{name}`"),
        };
        let statements = z4_sql::Table::ALL.map(select).into_iter().chain(["KILL 1".to_owned()]);
        let line = |statement: String| {
            let is_refused = client.query(&statement).is_err_and(|error| error.code == 1142);
            policy.line(statement.split(" WHERE").next().expect("has a part"), is_refused)
        };
        statements.map(line).collect::<String>()
    });
    lines += &statements.await.expect("no panic");
    assert!(
        !lines.contains("UNPROTECTED") && lines == include_str!("verbs.txt"),
        "the methods ask for:\n{lines}"
    );
}
