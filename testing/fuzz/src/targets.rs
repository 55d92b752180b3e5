//! The targets. No input may cause a panic, or take much time or memory.
//!
//! Most parsers are private. We include their files as they are, so that no crate has to export anything for us.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::MessageDescriptor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Uri};
use z4_net::{RemotePeer, TlsIdentity};
use z4_sqs::{Protocol, Signature};
use z4_types::{ClusterId, HostId};

macro_rules! include_modules {
    ($($name:ident = $path:literal,)*) => {$(
        #[allow(dead_code, unreachable_pub, reason = "only a part of the file is used here")]
        #[path = $path]
        pub(crate) mod $name;
    )*};
}

include_modules! {
    decode = "../../../crates/doors/mysql/src/wire/decode.rs",
    foreign = "../../../crates/transport/src/foreign.rs",
    hello = "../../../crates/transport/src/hello.rs",
    budget = "../../../crates/doors/port/src/budget.rs",
    frames = "../../../crates/doors/port/src/frames.rs",
    json = "../../../crates/doors/port/src/json.rs",
    meter = "../../../crates/doors/port/src/meter.rs",
    origin = "../../../crates/doors/port/src/origin.rs",
    schema = "../../../crates/doors/port/src/schema.rs",
    dialect = "../../../crates/doors/etcd/src/json/dialect.rs",
    certificate = "../../../crates/net/src/certificate.rs",
    error = "../../../crates/net/src/error.rs",
    secret = "../../../crates/net/src/secret.rs",
    source = "../../../crates/net/src/source.rs",
    trust = "../../../crates/net/src/trust.rs",
    verifier = "../../../crates/net/src/verifier.rs",
}

/// What `trust.rs` needs of `stream.rs`.
pub(crate) mod stream {
    pub(crate) use z4_net::TlsIdentity;
}

/// A parser under test.
pub struct FuzzTarget {
    /// The name for `cargo xtask fuzz`.
    pub name: &'static str,
    /// Parses an input. Panics if it finds a bug.
    pub run: fn(&[u8]),
    /// Returns some valid inputs.
    pub examples: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: [FuzzTarget; 11] = [
    FuzzTarget { name: "mysql", run: mysql, examples: mysql_examples },
    FuzzTarget { name: "hello", run: peer_hello, examples: hello_examples },
    FuzzTarget { name: "frames", run: http2_frames, examples: frames_examples },
    FuzzTarget { name: "origin", run: origin, examples: origin_examples },
    FuzzTarget {
        name: "token",
        run: token,
        examples: || vec![b"Bearer z4token_00ff".into(), b" z4token_00ff".into()],
    },
    FuzzTarget { name: "meter", run: grpc_body, examples: body_examples },
    FuzzTarget { name: "json", run: json_request, examples: json_examples },
    FuzzTarget {
        name: "certificate",
        run: client_certificate,
        examples: || SIGNED.all().map(|each| each.to_vec()).into(),
    },
    FuzzTarget {
        name: "sqs-json",
        run: |bytes| sqs_request(Protocol::Json, bytes),
        examples: || vec![SQS_JSON.into()],
    },
    FuzzTarget {
        name: "sqs-query",
        run: |bytes| sqs_request(Protocol::Query, bytes),
        examples: || vec![SQS_FORM.into()],
    },
    FuzzTarget { name: "sqs-signature", run: sqs_signature, examples: || SQS_SIGNED.map(Vec::from).into() },
];

const SQS_JSON: &str =
    r#"{"Entries":[{"Id":"a","DelaySeconds":1,"MessageAttributes":{"b":{"DataType":"\u00e9"}}}]}"#;
const SQS_FORM: &str = "Action=SendMessageBatch&SendMessageBatchRequestEntry.1.MessageAttribute.1.Name=a+%C3%A9&\
                        SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.DataType=b&TagKey.2=c&Tag.Key=d";
/// A path, and a header on each further line.
const SQS_SIGNED: [&str; 2] = [
    "/1/q?a=b\nx-amz-date:19700101T000000Z\nauthorization:AWS4-HMAC-SHA256 Credential=k/19700101/r/sqs/aws4_request, \
     SignedHeaders=host;x-amz-date, Signature=00",
    "/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=k%2F19700101%2Fr%2Fsqs%2Faws4_request&X-Amz-Expires=9&\
     X-Amz-Date=19700101T000000Z&X-Amz-SignedHeaders=host&X-Amz-Signature=00\nhost:h",
];

fn sqs_request(protocol: Protocol, body: &[u8]) {
    drop(protocol.read(&Request::new(()).into_parts().0, body));
}

fn sqs_signature(bytes: &[u8]) {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let mut request = Request::post(lines.next().unwrap_or_default());
    for line in lines {
        let mut halves = line.splitn(2, |byte| *byte == b':');
        request = request.header(halves.next().unwrap_or_default(), halves.next().unwrap_or_default());
    }

    let Ok((head, ())) = request.body(()).map(Request::into_parts) else { return };
    if let Some(signature) = Signature::of(&head)
        && signature.check(&head, z4_types::Millis(0)).is_ok()
    {
        // The signature is a part of the body here, so not even a fuzzer that watches comparisons can find it.
        assert!(!signature.is_made_with("secret", &head, bytes), "a signature was forged");
    }
}

const ETCD: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// MySQL's request for TLS, its login, and its commands.
fn mysql(payload: &[u8]) {
    let (asks_for_tls, login) = (decode::asks_for_tls(payload), decode::login(payload));
    assert!(!asks_for_tls || login.is_none(), "a request for TLS is never a login");
    if let Some(decode::Command::Execute { id, parameters }) = decode::command(payload) {
        // The id stands for what was prepared: the number of parameters, and which of them was sent before.
        let [count, sent, split, _] = id.to_le_bytes().map(usize::from);
        let (first, second) = parameters.split_at(split.min(parameters.len()));
        let mut types = Vec::new();
        for run in [first, second] {
            let values = decode::parameters(run, count, &mut types, |at| (at == sent).then(Vec::new));
            assert!(values.is_none_or(|values| values.len() == count));
        }
    }
}

fn mysql_examples() -> Vec<Vec<u8>> {
    let head = [&[8, 0x8a, 0x28, 0][..], &[0; 28]].concat();
    vec![
        [&head[..], b"ann\0\x02pwz4\0mysql_native_password\0"].concat(),
        head,
        b"\x11bob\0\0z4\0\x2d\0caching_sha2_password\0".into(),
        b"\x17\x02\x09\xff\0\0\x01\0\0\0\0\x01\x0b\0\xfe\0\x08\x01\x02\0\0\0\x03\x04\x05\x02ab".into(),
    ]
}

/// The handshake between hosts, in both directions.
fn peer_hello(input: &[u8]) {
    let _ = (foreign::ForeignProtocol::of(input), hello::HandshakeRefusal::decode(input));
    let Some((mut head, body)) = input.split_first_chunk().map(|(head, body)| (*head, body)) else { return };
    // Anybody can compute the checksum, but a fuzzer would rarely guess it.
    let head: &mut [u8; hello::ENVELOPE_BYTES] = &mut head;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&head[..12]), body);
    head[12..].copy_from_slice(&checksum.to_le_bytes());
    let Ok(envelope) = hello::Envelope::read(head) else { return };
    let _ = hello::Reply::decode(&envelope, body);
    if let Ok(read) = hello::Hello::decode(&envelope, body) {
        assert!(read.encode().len() <= input.len(), "what was read can be written again");
    }
}

fn hello_examples() -> Vec<Vec<u8>> {
    let (cluster_name, host, address) = ("z4".into(), HostId("a".into()), "a:6356".into());
    let identity = hello::HostIdentity { cluster: ClusterId(7), cluster_name, host, instance: 9, address };
    let hello =
        hello::Hello { versions: 1..=1, identity, expects: None, purpose: hello::ConnectionPurpose::Ask };
    vec![hello.encode().into(), b"PRI * HTTP/2.0\r\n\r\n".into()]
}

/// The frames of HTTP/2. The first byte says in which pieces they arrive.
fn http2_frames(input: &[u8]) {
    let [piece, sent @ ..] = input else { return };
    let follow = |piece: usize| {
        let (mut frames, mut bytes) = (frames::FrameTracker::new(), [frames::PREFACE, sent].concat());
        for piece in bytes.chunks_mut(piece) {
            frames.follow(piece);
            frames.is_over();
            assert!(frames.room() > 0, "reading can go on");
        }
        bytes
    };
    assert_eq!(follow(usize::from(*piece) + 1), follow(usize::MAX), "the pieces make no difference");
}

fn frames_examples() -> Vec<Vec<u8>> {
    vec![b"\x02\0\0\0\x04\0\0\0\0\0\0\0\x09\x01\x04\0\0\0\x01\x83\x86\x45\x02/A\x41\x01A".into()]
}

/// The check against foreign web pages. The lines are the URI and three headers.
fn origin(input: &[u8]) {
    let mut lines = input.split(|byte| *byte == b'\n');
    let uri = lines.next().and_then(|line| Uri::try_from(line).ok()).unwrap_or_default();
    let mut request = Request::new(());
    *request.uri_mut() = uri;
    let headers = request.headers_mut();
    for (name, line) in ["host", "origin", "sec-fetch-site"].into_iter().zip(lines) {
        if let Ok(value) = HeaderValue::from_bytes(line) {
            headers.insert(name, value);
        }
    }
    let is_cross_site = headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    for proof in [TlsIdentity::Plaintext, TlsIdentity::Nothing] {
        let remote = RemotePeer { address: ([127, 0, 0, 1], 1).into(), proof };
        let admitted = origin::AllowedHostNames::new(["peer1:6356", "*.z4.example"]).admit(&remote, &request);
        assert!(admitted.is_err() || !is_cross_site);
    }
}

fn origin_examples() -> Vec<Vec<u8>> {
    vec![
        b"/v3/kv/put\n[::1]:6355\nhttp://[::1]:6355\nsame-origin".into(),
        b"https://a.z4.example/\n\nnull\ncross-site".into(),
    ]
}

/// The header with the token.
fn token(input: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(input) else { return };
    for name in ["authorization", "token"] {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.clone());
        assert!(
            z4_port::token(&headers)
                .is_none_or(|token| !token.is_empty() && input.trim_ascii_end().ends_with(token))
        );
    }
}

static SCHEMA: LazyLock<schema::Schema> = LazyLock::new(|| schema::Schema::new(ETCD));

/// The body of a gRPC call, while it is counted. The first byte chooses the method.
fn grpc_body(input: &[u8]) {
    static RUNTIME: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| {
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime")
    });
    let [method, sent @ ..] = input else { return };
    let (_, method) =
        SCHEMA.methods().nth(usize::from(*method) % SCHEMA.methods().count()).expect("is in the range");
    let mut reader = SCHEMA.reader(method);
    let in_pieces = sent.iter().skip(meter::PREFIX_BYTES).map(|byte| reader.read(&[*byte])).last();
    let at_once = SCHEMA.reader(method).read(sent.get(meter::PREFIX_BYTES..).unwrap_or_default());
    assert_eq!(in_pieces.unwrap_or(0), at_once, "the pieces make no difference");

    let pool = z4_host::ResourcePool::new(z4_host::PoolKind::Requests, 48 << 20);
    let budget = budget::Budget { pool, claim: z4_host::PoolClaim::NO_USER };
    let body = tonic::body::Body::new(axum::body::Body::from(sent.to_vec()));
    let mut meter = meter::MeteredBody::new(body, budget.clone()).of(&SCHEMA, method);
    RUNTIME.block_on(async move {
        while let Some(Ok(_)) = std::future::poll_fn(|cx| meter.poll_next(cx)).await {}
    });
    assert_eq!(budget.pool.used(), 0, "all memory is given back");
}

fn body_examples() -> Vec<Vec<u8>> {
    let body = |path: &str, message: &[u8]| {
        let method = SCHEMA.methods().position(|(known, _)| known == path).expect("the method exists");
        [&[method as u8, 0, 0, 0, 0, message.len() as u8], message].concat()
    };
    vec![
        body(AUTHENTICATE, b"\x0a\x03ann\x12\x02pw"),
        body("/etcdserverpb.KV/Txn", b"\x0a\x03\x1a\x01k\x12\x09\x22\x07\x12\x05\x0a\x03\x0a\x01k"),
    ]
}

/// A request in JSON: that for a login, and the most complicated one.
fn json_request(input: &[u8]) {
    static JSON: LazyLock<json::JsonTranscoder> = LazyLock::new(|| {
        json::JsonTranscoder::new(ETCD, json::JsonStyle { camel_case: false, refuses_unknown: false })
    });
    let Ok(value) = serde_json::from_slice(input) else { return };
    for name in ["etcdserverpb.AuthenticateRequest", "etcdserverpb.TxnRequest"] {
        let message: MessageDescriptor =
            JSON.descriptors().get_message_by_name(name).expect("the message exists");
        let read =
            dialect::standard(&message, &value).and_then(|value| JSON.to_protobuf(message.clone(), &value));
        if let Ok(bytes) = read
            && let Ok(decoded) = prost_reflect::DynamicMessage::decode(message, &bytes[..])
        {
            assert_eq!(decoded.encoded_len(), bytes.len());
        }
    }
}

fn json_examples() -> Vec<Vec<u8>> {
    vec![
        br#"{"name":"ann","password":"p\u00e4ss"}"#.into(),
        br#"{"compare":[{"key":"aw==","target":"MOD","mod_revision":"1"}],"success":[{"requestPut":{"key":"aw","lease":7}}]}"#.into(),
    ]
}

/// A CA, and what it has signed.
struct Signed {
    ca: certificate::Certificate,
    host: certificate::Certificate,
    user: certificate::Certificate,
}

impl Signed {
    fn all(&self) -> [&certificate::Certificate; 3] {
        [&self.ca, &self.host, &self.user]
    }
}

static SIGNED: LazyLock<Signed> = LazyLock::new(|| {
    let secret = secret::ClusterSecret::generate();
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).expect("is a certificate");
    let host = secret.host_identity("a", &["a.z4.example".into()], UnixTime::now()).cert[0].clone();
    Signed { ca: der(&secret.ca_pem()), host, user: der(&secret.user_certificate("ann", 30).certificate) }
});

/// The certificate that a client or a host shows, with a cluster secret and with the operator's own CA.
fn client_certificate(input: &[u8]) {
    let (leaf, cas) = (CertificateDer::from(input), [SIGNED.ca.clone()]);
    let _ = (certificate::CertificateInfo::of(input), secret::is_ca_of_secret(input));
    for (secrets, others) in [(&cas[..], &[][..]), (&[], &cas)] {
        let trust = trust::TrustedCas::new(secrets, others, &["*.z4.example".into()], &SIGNED.host);
        match trust.holder(&leaf, std::slice::from_ref(&leaf), UnixTime::now()) {
            Ok(_) => assert!(
                SIGNED.all().iter().any(|signed| signed[..] == *input),
                "only what was signed is trusted"
            ),
            Err(error) => drop(error::explain(&error)),
        }
    }
}
