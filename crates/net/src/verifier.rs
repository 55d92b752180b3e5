//! Gives rustls our own rule for which certificates to accept. Chains and signatures are still checked by the library.

use std::fmt;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, NamedGroup, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::certificate::CertificateInfo;

#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange; aws-lc-rs has, but is a much larger C library to build"
)]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    use rustls::crypto::ring::{default_provider, kx_group};

    // rustls would begin with P-384, which ring computes slowly. After a failover, a whole fleet shakes hands at once.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..default_provider() })
});

const FAST_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// A server's settings for handshakes. There are two, because rustls chooses P-384 whenever both sides have it.
pub(crate) struct Acceptor {
    fast: ServerConfig,
    any: ServerConfig,
}

impl Acceptor {
    /// Returns the settings for this client. It gets P-384 only if it has nothing faster.
    pub(crate) fn config_for(&self, hello: &ClientHello<'_>, protocols: &[&[u8]]) -> Arc<ServerConfig> {
        let has_fast_group =
            hello.named_groups().into_iter().flatten().any(|group| FAST_GROUPS.contains(group));
        let mut config = if has_fast_group { self.fast.clone() } else { self.any.clone() };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Arc::new(config)
    }
}

/// Decides about a certificate. It also gets the rest of its chain, and the time.
type Rule = dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error> + Send + Sync;

/// Accepts the certificates that its rule accepts, from servers or from clients.
pub(crate) struct Verifier {
    pub(crate) rule: Box<Rule>,
    /// The CAs that clients are told about. Browsers ask their users only for certificates of these.
    pub(crate) hints: Vec<DistinguishedName>,
    /// Whether clients must have a certificate.
    pub(crate) is_mandatory: bool,
}

impl Verifier {
    pub(crate) fn new(
        rule: impl Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self { rule: Box::new(rule), hints: Vec::new(), is_mandatory: true }
    }

    pub(crate) fn into_server(self, identity: Arc<CertifiedKey>) -> Acceptor {
        let (verifier, identity) = (Arc::new(self), Arc::new(SingleCertAndKey::from(identity)));
        let config = |provider| {
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect("ring has them")
                .with_client_cert_verifier(verifier.clone())
                .with_cert_resolver(identity.clone());
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            config
        };

        let mut fast = CryptoProvider::clone(&PROVIDER);
        fast.kx_groups.retain(|group| FAST_GROUPS.contains(&group.name()));
        Acceptor { fast: config(Arc::new(fast)), any: config(PROVIDER.clone()) }
    }

    pub(crate) fn into_client(
        self,
        identity: Option<Arc<CertifiedKey>>,
        protocols: &[&[u8]],
    ) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_safe_default_protocol_versions()
            .expect("ring has them")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

/// Checks that `leaf` is a server's certificate at the time `now`, and that one of `roots` vouches for it.
pub(crate) fn verify_server(
    roots: &RootCertStore,
    leaf: &CertificateDer<'_>,
    rest: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(
        &ParsedCertificate::try_from(leaf)?,
        roots,
        rest,
        now,
        algorithms,
    )
}

/// Checks that one of `secrets` has signed `leaf` for a host, whatever its dates are. Returns the name of the host.
pub(crate) fn verify_host_of_secret(
    secrets: &RootCertStore,
    leaf: &CertificateDer<'_>,
) -> Result<String, Error> {
    let facts = CertificateInfo::of(leaf)?;
    verify_server(secrets, leaf, &[], facts.not_before).map(|()| facts.common_name)
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

/// The methods that both of rustls's traits have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.rule)(leaf, rest, now).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.rule)(leaf, rest, now).map(|()| ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    signatures!();
}
