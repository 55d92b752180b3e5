//! Real handshakes over loopback, with secrets and with an operator's own CA.

use std::assert_matches;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose as Usage, IsCa,
    KeyPair,
};

use super::*;
use crate::dial;
use crate::{CertificateFiles, ClientTls, ClusterSecret, Listener, SecretSource};

const TIMEOUT: Duration = Duration::from_secs(60);
const YEAR: u64 = 365 * 86_400;

fn secrets(all: &[&ClusterSecret]) -> SecretSource {
    SecretSource::Text(all.iter().map(|secret| secret.reveal() + "\n").collect())
}

fn config(host: &str, secrets: SecretSource) -> TlsConfig {
    TlsConfig { host: host.into(), secrets: Some(secrets), ..TlsConfig::default() }
}

fn host(name: &str, all: &[&ClusterSecret]) -> HostTls {
    HostTls::open(config(name, secrets(all))).expect("is valid")
}

/// An operator's own CA.
struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("is valid"))
    }

    fn files(&self, name: &str, usages: &[Usage]) -> CertificateFiles {
        let (mut params, key) =
            (CertificateParams::new([name.into()]).expect("a name"), KeyPair::generate().expect("a key"));
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = usages.into();
        CertificateFiles {
            certificate: SecretSource::Text(pem(
                "CERTIFICATE",
                params.signed_by(&key, &self.0).expect("is valid").der(),
            )),
            key: SecretSource::Text(pem("PRIVATE KEY", key.serialized_der())),
            ca: Some(SecretSource::Text(pem("CERTIFICATE", self.0.der()))),
        }
    }
}

fn with_files(files: CertificateFiles) -> Result<HostTls, InvalidCredential> {
    let peer_names = vec!["localhost".into(), "*.z4.example".into()];
    HostTls::open(TlsConfig { files: Some(files), peer_names, ..TlsConfig::default() })
}

type Ends = (io::Result<Stream>, Result<Stream, Error>);

/// Returns both ends of a connection to `machine`.
async fn connect(
    machine: &str,
    accept: impl AsyncFnOnce(Stream) -> io::Result<Stream>,
    dial: impl AsyncFnOnce(&str) -> Result<Stream, Error>,
) -> Ends {
    let listener = Listener::bind((machine, 0)).await.expect("a port");
    let address = format!("{machine}:{}", listener.local_addr().expect("is bound").port());
    tokio::join!(async { accept(listener.accept().await.expect("accepts").0).await }, dial(&address))
}

async fn peers(a: &HostTls, b: &HostTls) -> Ends {
    connect(
        "127.0.0.1",
        async |stream| a.accept_host(stream).await,
        async |at| b.secure_to_host(dial(at, TIMEOUT).await?, at, TIMEOUT).await,
    )
    .await
}

async fn client_at(machine: &str, host: &HostTls, client: &ClientTls) -> Ends {
    let accept = async |stream| host.accept_client(stream, AlpnProtocol::Http).await;
    connect(machine, accept, async |at| client.dial(at, &[b"h2"], TIMEOUT).await).await
}

/// Returns what a client has proved, or the errors of both sides.
fn outcome(ends: Ends) -> Result<TlsIdentity, String> {
    match ends {
        (Ok(accepted), Ok(_)) => Ok(accepted.remote().proof.clone()),
        (accepted, dialled) => Err(format!("{:?} {:?}", accepted.err(), dialled.err())),
    }
}

#[track_caller]
fn assert_refused(ends: Ends, why: &str) {
    let text = outcome(ends).expect_err("is refused");
    assert!(text.contains(why), "{text}");
}

#[test]
fn a_damaged_secret_is_refused_and_never_shown() {
    let line = ClusterSecret::generate().reveal();
    assert_eq!(
        ClusterSecret::read_all(&SecretSource::Text(format!("{line}, {line}\n"))).expect("reads").len(),
        2
    );
    let sources = (0..line.len())
        .map(|end| SecretSource::Text(line[..end].into()))
        .chain([SecretSource::File(line.clone().into())]);
    for source in sources {
        let error = ClusterSecret::read_all(&source).expect_err("is damaged");
        assert!(!format!("{error} {source:?}").contains("z4secret"), "{error}");
    }
}

#[tokio::test]
async fn hosts_with_one_secret_know_each_other_whatever_their_clocks_say() {
    let secret = ClusterSecret::generate();
    for seconds in [0, 30 * YEAR, 200 * YEAR] {
        let then = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let b = HostTls::open_at(config("b", secrets(&[&secret])), then).expect("is valid");
        assert_eq!(outcome(peers(&host("a", &[&secret]), &b).await), Ok(TlsIdentity::Host(Some("b".into()))));
        let pinned = ClientTls { hashes: b.ca_hashes(), ..ClientTls::default() };
        assert_eq!(outcome(client_at("127.0.0.1", &b, &pinned).await), Ok(TlsIdentity::Nothing));

        // Other clients do look at the dates, so the host signs a new certificate when its clock is set.
        let usual = ClientTls { ca: Some(SecretSource::Text(b.ca_pem())), ..ClientTls::default() };
        assert_refused(client_at("127.0.0.1", &b, &usual).await, "check the clocks");
        b.refresh();
        assert_eq!(outcome(client_at("127.0.0.1", &b, &usual).await), Ok(TlsIdentity::Nothing));
    }
    assert_refused(
        peers(&host("a", &[&secret]), &host("b", &[&ClusterSecret::generate()])).await,
        "not trusted",
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2, which only Linux has by default")]
async fn clients_check_the_ca_and_the_name_and_prove_who_they_are() {
    let secret = ClusterSecret::generate();
    let a = host("a", &[&secret]);
    let pinned = ClientTls { hashes: a.ca_hashes(), ..ClientTls::default() };
    let usual = ClientTls { ca: Some(SecretSource::Text(a.ca_pem())), ..ClientTls::default() };
    assert_eq!(outcome(client_at("127.0.0.2", &a, &pinned).await), Ok(TlsIdentity::Nothing));
    assert_refused(client_at("127.0.0.2", &a, &usual).await, "Z4_HTTP_NAMES");
    assert_refused(
        client_at("127.0.0.1", &host("a", &[&ClusterSecret::generate()]), &pinned).await,
        "not trusted",
    );

    let admin = ClientTls { secrets: Some(secrets(&[&secret])), ..ClientTls::default() };
    assert_matches!(outcome(client_at("127.0.0.1", &a, &admin).await), Ok(TlsIdentity::Host(_)));
    let user = |secret: &ClusterSecret, days| {
        let made = secret.user_certificate("ann", days);
        ClientTls {
            certificate: Some((SecretSource::Text(made.certificate), SecretSource::Text(made.key))),
            ..pinned.clone()
        }
    };
    assert_eq!(
        outcome(client_at("127.0.0.1", &a, &user(&secret, 1)).await),
        Ok(TlsIdentity::User("ann".into()))
    );
    assert_refused(client_at("127.0.0.1", &a, &user(&secret, 0)).await, "has expired");
    assert_refused(client_at("127.0.0.1", &a, &user(&ClusterSecret::generate(), 1)).await, "not trusted");
}

#[tokio::test]
async fn the_certificate_of_a_client_is_never_that_of_a_host() {
    let (secret, ca) = (ClusterSecret::generate(), Ca::new());
    let made = secret.user_certificate("a", 1);
    let of_secret = (SecretSource::Text(made.certificate), SecretSource::Text(made.key));
    let of_ca = |name, usages: &[Usage]| {
        let files = ca.files(name, usages);
        (files.certificate, files.key)
    };
    let own = with_files(ca.files("localhost", &[])).expect("is valid");
    let both = TlsConfig { files: Some(ca.files("localhost", &[])), ..config("a", secrets(&[&secret])) };
    let both = HostTls::open(TlsConfig { peer_names: vec!["localhost".into()], ..both }).expect("is valid");
    for (host, certificate) in [
        (&host("a", &[&secret]), of_secret),
        (&own, of_ca("localhost", &[Usage::ClientAuth])),
        (&own, of_ca("web.example", &[Usage::ClientAuth, Usage::ServerAuth])),
        (&own, of_ca("evilz4.example", &[])),
        (&own, of_ca("web.other.z4.example", &[])),
        (&both, of_ca("localhost", &[])),
    ] {
        let hashes = host.ca_hashes().into_iter().chain([secret.ca_hash()]).collect();
        let client = ClientTls { hashes, certificate: Some(certificate), ..ClientTls::default() };
        assert_matches!(outcome(client_at("localhost", host, &client).await), Ok(TlsIdentity::User(_)));
        let dial = async |at: &str| client.dial(at, &[b"z4-peer"], TIMEOUT).await;
        let (accepted, dialled) =
            connect("localhost", async |stream| host.accept_host(stream).await, dial).await;
        assert!(dialled.is_ok() && accepted.is_err());
    }
    let sibling = with_files(ca.files("b.z4.example", &[Usage::ServerAuth])).expect("is valid");
    assert_eq!(outcome(peers(&own, &sibling).await), Ok(TlsIdentity::Host(None)));
}

#[tokio::test]
async fn connections_end_when_their_secret_is_removed() {
    let (old, new, file) = (
        ClusterSecret::generate(),
        ClusterSecret::generate(),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    let write = |all: &[&ClusterSecret]| {
        std::fs::write(&file, secrets(all).read("").expect("is a text")).expect("writes")
    };
    write(&[&old]);
    let a = HostTls::open(config("a", SecretSource::File(file.path().into()))).expect("is valid");
    let (Ok(mut accepted), Ok(_dialled)) = peers(&a, &host("b", &[&old])).await else {
        panic!("no connection")
    };
    for (all, stays) in [(&[&old, &new][..], true), (&[], true), (&[&new, &old], true), (&[&new], false)] {
        write(all);
        a.refresh();
        assert_eq!(a.problem().is_some(), all.is_empty());
        assert_eq!(accepted.write_all(b"hello").await.is_ok(), stays);
        assert_eq!(outcome(peers(&a, &host("b", &[&old, &new])).await).is_ok(), stays);
    }
    assert!(outcome(peers(&a, &host("b", &[&new])).await).is_ok());
}

#[tokio::test]
async fn a_broken_set_of_files_leaves_the_old_one_in_use() {
    let (dir, first, second) = (tempfile::tempdir().expect("a directory"), Ca::new(), Ca::new());
    let write = |name: &str, source: &SecretSource| {
        std::fs::write(dir.path().join(name), source.read("").expect("is a text")).expect("writes");
        SecretSource::File(dir.path().join(name))
    };
    let (old, new) = (first.files("localhost", &[]), second.files("localhost", &[]));
    let ca = old.ca.as_ref().map(|ca| write("ca", ca));
    let a = with_files(CertificateFiles {
        certificate: write("crt", &old.certificate),
        key: write("key", &old.key),
        ca,
    })
    .expect("is valid");
    let client = ClientTls { ca: old.ca, ..ClientTls::default() };
    for (name, source, problem) in [
        ("crt", SecretSource::Text("-----BEGIN CERTIFICATE-----\nMIIB".into()), "complete certificates"),
        ("crt", new.certificate, "does not belong"),
        ("key", new.key, "signed by a CA"),
    ] {
        write(name, &source);
        a.refresh();
        assert!(a.problem().is_some_and(|why| why.0.contains(problem)), "{:?}", a.problem());
        assert!(outcome(client_at("localhost", &a, &client).await).is_ok());
    }
    write("ca", new.ca.as_ref().expect("has one"));
    a.refresh();
    assert_refused(client_at("localhost", &a, &client).await, "not trusted");
    assert!(outcome(client_at("localhost", &a, &ClientTls { ca: new.ca, ..client }).await).is_ok());
}

#[test]
fn a_renewed_certificate_must_keep_a_peer_name() {
    let (dir, ca) = (tempfile::tempdir().expect("a directory"), Ca::new());
    let write = |files: CertificateFiles| {
        let [certificate, key] = [("crt", files.certificate), ("key", files.key)].map(|(name, source)| {
            std::fs::write(dir.path().join(name), source.read("").expect("is a text")).expect("writes");
            SecretSource::File(dir.path().join(name))
        });
        CertificateFiles { certificate, key, ca: files.ca }
    };
    let a = with_files(write(ca.files("localhost", &[]))).expect("is valid");
    for (name, is_refused) in [("elsewhere", true), ("localhost", false)] {
        write(ca.files(name, &[]));
        a.refresh();
        assert_eq!(a.problem().is_some_and(|why| why.0.contains("peer names")), is_refused);
    }
}

#[tokio::test]
async fn hosts_without_tls_are_accepted_only_while_that_is_allowed() {
    let config = TlsConfig { allows_anonymous: true, ..config("a", secrets(&[&ClusterSecret::generate()])) };
    let a = HostTls::open(config).expect("is valid");
    let plain = async || {
        let greet = async |at: &str| {
            let mut stream = dial(at, TIMEOUT).await?;
            stream.write_all(b"hello").await.map(|()| stream).map_err(Error::Unreachable)
        };
        connect("127.0.0.1", async |stream| a.accept_host(stream).await, greet).await
    };
    assert_refused(plain().await, "does not speak TLS");
    a.allow_plain_hosts(true);
    let (Ok(mut accepted), Ok(_dialled)) = plain().await else { panic!("no connection") };
    a.allow_plain_hosts(false);
    assert!(accepted.read_u8().await.is_err());
}

#[tokio::test]
async fn only_a_client_without_a_faster_group_gets_p384() {
    use rustls::crypto::CryptoProvider;
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1};

    let a = host("a", &[&ClusterSecret::generate()]);
    let listener = Listener::bind(("127.0.0.1", 0)).await.expect("a port");
    for (kx_groups, expected) in [(vec![SECP384R1, SECP256R1], SECP256R1), (vec![SECP384R1], SECP384R1)] {
        let provider = CryptoProvider { kx_groups, ..CryptoProvider::clone(&crate::verifier::PROVIDER) };
        let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .with_root_certificates(crate::certificate::roots(&a.material().public_cas))
            .with_no_client_auth();

        let socket =
            dial(&listener.local_addr().expect("is bound").to_string(), TIMEOUT).await.expect("connects");
        let name = "localhost".try_into().expect("is a name");
        let client = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, socket);
        let server = a.accept_client(listener.accept().await.expect("accepts").0, AlpnProtocol::Http);
        let (client, _server) = tokio::join!(client, server);

        let group = client.expect("shakes hands").get_ref().1.negotiated_key_exchange_group();
        assert_eq!(group.expect("has one").name(), expected.name());
    }
}
