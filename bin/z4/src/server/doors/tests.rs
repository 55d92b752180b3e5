//! Calls every method of every door of a secured host, without a login and as a user without roles.
//!
//! `verbs.txt` lists what each method needs. If a new method is missing there, the failure shows the new list. Think
//! twice before you add a line that needs no verb. `effects.rs` does the same for quotas and the audit trail.

mod effects;

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType};
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind as FieldKind, MessageDescriptor, MethodDescriptor, Value,
};

use tonic::Request;
use tonic::transport::Channel;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use z4_access::{AccessCommand, User};
use z4_host::{Config, Host};
use z4_net::{ClientTls, ClusterSecret, Listener};
use z4_service::{BuiltinCaller, Service, with_keys, with_tasks};
use z4_testkit::{https, until};
use z4_types::TaskId;

/// Services of gRPC itself.
const STANDARD: [&str; 2] = ["grpc.health.", "grpc.reflection."];

/// Returns the line of `verbs.txt` for a method. `call` gets a token or none, and returns whether it has failed.
async fn line(
    service: &Service,
    method: &str,
    token: &str,
    call: impl AsyncFn(Option<&str>) -> bool,
) -> String {
    let before = service.denials();
    let is_unauthenticated_refused = call(None).await && service.denials().logins != before.logins;
    let is_user_refused = call(Some(token)).await;
    let lacked =
        service.denials().rights.into_iter().filter(|(right, count)| before.rights.get(right) != Some(count));
    let lacked =
        Vec::from_iter(lacked.map(|((verb, realm), _)| format!("{verb} on {realm:?}").to_lowercase()))
            .join(", ");
    let needs = match (is_unauthenticated_refused, &*lacked) {
        (false, _) => "NOTHING",
        (true, "") => "only a login",
        (true, _) if is_user_refused => &lacked,
        (true, _) => "UNPROTECTED",
    };
    format!("{method:<50} {needs}\n")
}

fn with_token<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", token.parse().expect("is ASCII"));
    }
    request
}

/// Returns a request that is valid enough to reach the check of rights. The names of its fields decide.
fn example(descriptor: &MessageDescriptor) -> DynamicMessage {
    const PARTS: &str = "task tasks open settlements ack update settings policy schedule schedules \
        selection grace create_request success request_put leader scaledObjectRef";
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields() {
        let is_nested = ["NewTask", "TaskUpdate"].contains(&descriptor.name());
        let value = match (field.kind(), field.name()) {
            (FieldKind::String, "id" | "ids") => Value::String(TaskId(1).to_string()),
            // These requests name their tasks in one of several ways.
            (_, "queue" | "selection")
                if ["id", "ids"].map(|name| descriptor.get_field_by_name(name)) != [None, None]
                    && !["Open", "EraseTasksRequest"].contains(&descriptor.name()) =>
            {
                continue;
            }
            (
                FieldKind::String,
                "queue" | "name" | "group" | "pattern" | "host" | "shard" | "kind" | "from" | "to"
                | "server_id" | "set",
            ) if !is_nested => Value::String("a".into()),
            (FieldKind::String, "address") => Value::String("127.0.0.1:1".into()),
            (FieldKind::String, "peerURLs") => Value::String("http://127.0.0.1:1".into()),
            (_, "scalerMetadata") => Value::Map(
                [(prost_reflect::MapKey::String("queue".into()), Value::String("a".into()))].into(),
            ),
            (FieldKind::String, "cron") => Value::String("@daily".into()),
            (FieldKind::String, "statement") => Value::String("SELECT * FROM queues".into()),
            (FieldKind::Bytes, "key" | "name" | "payload") => Value::Bytes("a".into()),
            (FieldKind::Uint32, "max_attempts" | "epoch") => Value::U32(1),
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

/// Calls a method, and returns whether the call fails.
async fn fails(
    channel: &Channel,
    method: &MethodDescriptor,
    message: DynamicMessage,
    token: Option<&str>,
) -> bool {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let more = stream::pending().take(method.is_client_streaming().into());
    let request = with_token(stream::iter([message]).chain(more), token);
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("connects");
    let codec = tonic_prost::ProstCodec::<_, Refusal>::default();
    let answer = async {
        client.streaming(request, path.parse().expect("a path"), codec).await?.into_inner().message().await
    };
    match answer.await {
        Ok(answer) => answer.is_some_and(|answer| answer.0),
        Err(status) => {
            println!("{path}: {}", status.message());
            true
        }
    }
}

/// Any answer. Streams of pushes and of watches refuse in a message and go on, so this notes whether a message says so.
#[derive(Debug, Default)]
struct Refusal(bool);

impl prost::Message for Refusal {
    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        bytes: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        let text = String::from_utf8_lossy(bytes.chunk());
        self.0 |= text.contains("has no role") || text.contains("permission denied");
        prost::encoding::skip_field(kind, tag, bytes, context)
    }

    fn encode_raw(&self, _: &mut impl BufMut) {}

    fn encoded_len(&self) -> usize {
        0
    }

    fn clear(&mut self) {}
}

/// Returns the services that reflection lists.
async fn reflected(channel: &Channel, token: &str) -> BTreeSet<String> {
    let list = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let answers = ServerReflectionClient::new(channel.clone())
        .server_reflection_info(with_token(stream::iter([list]), Some(token)))
        .await;
    let answer = answers.expect("opens").into_inner().message().await.expect("answers").expect("once");
    let Some(MessageResponse::ListServicesResponse(list)) = answer.message_response else {
        panic!("no list")
    };
    list.service.into_iter().map(|service| service.name).collect()
}

/// A secured host with all its doors.
struct Doors {
    service: Service,
    pool: DescriptorPool,
    /// The names of the services.
    served: BTreeSet<String>,
    address: String,
    tls: ClientTls,
    channel: Channel,
    _running: (Host, tokio::sync::watch::Sender<bool>, tempfile::TempDir),
}

impl Doors {
    async fn open() -> Self {
        z4_testkit::begin_test();
        let dir = tempfile::tempdir().expect("a directory");
        let (secret, file) = (ClusterSecret::generate(), dir.path().join("secret"));
        std::fs::write(&file, secret.reveal()).expect("writes");
        let mut config = Config::new("a", &dir, "127.0.0.1:0").with_secret(file).expect("is valid");
        config.disk = std::sync::Arc::new(z4_env::MemoryDisk::default());
        config.sizes.segment_bytes = 1 << 20;
        let host = Host::start(with_keys(with_tasks(config, 1))).await.expect("starts");
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let service = Service::start(host.handle().clone(), stopping);

        let doors = super::open(&service, z4_mysql::Config::default(), z4_kv::RevisionRetention::default());
        let mut pool = DescriptorPool::global();
        doors.port.descriptors().for_each(|files| pool.decode_file_descriptor_set(files).expect("is valid"));
        let served: BTreeSet<String> = doors.port.names().map(str::to_owned).collect();
        let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("is bound").to_string();
        tokio::spawn(doors.port.serve(listener));
        let tls = ClientTls { hashes: vec![secret.ca_hash()], ..ClientTls::default() };
        let channel = z4_proto::gather::secured_channel(
            &Channel::from_shared(format!("http://{address}")).expect("an address"),
            &tls,
        );

        Self { service, pool, served, address, tls, channel, _running: (host, stop, dir) }
    }

    /// Creates a user, and returns its token.
    async fn add_user(&self, name: &str, user: User) -> String {
        let admin = self.service.session(BuiltinCaller::SecretHolder);
        let (token, stored) = admin.call().users().new_token();
        let create =
            AccessCommand::CreateUser { name: name.into(), user: User { tokens: vec![stored], ..user } };
        until("the user is created", async || admin.call().users().change(create.clone()).await.map(Some))
            .await;
        token
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_of_every_door_has_a_verb_and_a_resource() {
    let doors = Doors::open().await;
    let token = doors.add_user("ann", User::default()).await;
    let Doors { service, pool, served, address, tls, channel, _running } = doors;

    // `verbs.txt` then proves that neither has a service for hosts.
    let mut services = reflected(&channel, &token).await;
    services.retain(|name| !STANDARD.iter().any(|standard| name.starts_with(standard)));
    assert_eq!(services, served);

    let mut lines = String::new();
    for name in &served {
        for method in pool.get_service_by_name(name).expect("is described").methods() {
            let call =
                async |token: Option<&str>| fails(&channel, &method, example(&method.input()), token).await;
            lines += &line(&service, method.full_name(), &token, call).await;
        }
    }
    // The other paths of etcd's gateway call the methods above.
    for (request, body) in [
        ("GET /ca.pem", ""),
        ("GET /health", ""),
        ("GET /version", ""),
        ("GET /metrics", ""),
        ("POST /v3/kv/range", r#"{"key":"YQ=="}"#),
        ("POST /v3/kv/put", r#"{"key":"YQ=="}"#),
        ("POST /v3/lease/keepalive", r#"{"ID":1}"#),
        ("POST /v3/election/observe", r#"{"name":"YQ=="}"#),
        ("POST /v3/maintenance/snapshot", "{}"),
        // The same goes for the other paths of the Connect protocol.
        ("POST /z4.v1.Tasks/LeaseTasks", r#"{"queue":"a"}"#),
        ("POST /z4.v1.Sql/Query", r#"{"statement":"SELECT * FROM queues"}"#),
        ("GET /z4.v1.Access/ListUsers", ""),
        ("POST /v1/push/a", "hello"),
        ("GET /v1/openapi.json", ""),
    ] {
        let call = async |token: Option<&str>| {
            let header = format!("Authorization: {}", token.unwrap_or_default());
            let headers = [&*header, "Content-Type: application/json"];
            let (status, text) = https(&tls, &address, request, &headers, body).await.expect("is answered");
            status != 200 || text.contains("permission denied")
        };
        lines += &line(&service, request, &token, call).await;
    }
    let query =
        pool.get_service_by_name("z4.v1.Sql").and_then(|sql| sql.methods().next()).expect("is described");
    for table in z4_sql::Table::ALL.map(z4_sql::Table::name) {
        let mut message = DynamicMessage::new(query.input());
        message.set_field_by_name("statement", Value::String(format!("SELECT * FROM `{table}` LIMIT 1")));
        let call = async |token: Option<&str>| fails(&channel, &query, message.clone(), token).await;
        lines += &line(&service, &format!("SELECT * FROM {table}"), &token, call).await;
    }
    assert!(
        !lines.contains("UNPROTECTED") && lines == include_str!("verbs.txt"),
        "the methods need:\n{lines}"
    );
}
