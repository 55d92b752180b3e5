//! The TLS of a client: which hosts it trusts, and which certificate it shows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;

use crate::certificate::{CaHash, Certificate, read_certificates, read_identity, roots};
use crate::dial::within;
use crate::error::{Error, InvalidCredential};
use crate::resolver::dial;
use crate::secret::{ClusterSecret, is_ca_of_secret};
use crate::source::SecretSource;
use crate::stream::{Stream, server_name};
use crate::verifier::{Verifier, verify_host_of_secret, verify_server};

/// Where Debian, Red Hat and Alpine keep the CAs of the system.
const SYSTEM_CAS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// How a client connects to a secured cluster. If it names no CA in any way, those of the system are trusted. Files are
/// read for each new connection, so they can be replaced.
///
/// A host's certificate must be valid for the address. But if `secrets` or `hashes` name the CA of a cluster secret,
/// any host of that cluster is accepted at any address and at any time. So tunnels and load balancers need no setting.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientTls {
    /// The hashes of trusted CAs. Hosts send the CA itself.
    pub hashes: Vec<CaHash>,
    /// Trusted CAs, in PEM format.
    pub ca: Option<SecretSource>,
    /// Cluster secrets. Their CAs are trusted, and without a `certificate` the client is an admin.
    pub secrets: Option<SecretSource>,
    /// A certificate that names a user, and its key, in PEM format.
    pub certificate: Option<(SecretSource, SecretSource)>,
}

impl ClientTls {
    /// Checks that all files can be used.
    ///
    /// # Errors
    /// What is wrong with the first one that cannot.
    pub fn check(&self) -> Result<(), InvalidCredential> {
        self.config("localhost", &[]).map(drop)
    }

    /// Connects to `address` for one of `protocols`, such as `h2`. Connecting may take as long as `timeout`, and so may
    /// the handshake. If the host refuses our certificate, the first read fails with
    /// [`std::io::ErrorKind::PermissionDenied`].
    ///
    /// # Errors
    /// As [`dial`]. `Untrusted` if the host's certificate is not accepted, or our files cannot be used.
    pub async fn dial(&self, address: &str, protocols: &[&[u8]], timeout: Duration) -> Result<Stream, Error> {
        self.secure(dial(address, timeout).await?, address, protocols, timeout).await
    }

    /// Does the same as [`ClientTls::dial`] on a connection that is open already.
    ///
    /// # Errors
    /// As [`ClientTls::dial`].
    pub async fn secure(
        &self,
        stream: Stream,
        address: &str,
        protocols: &[&[u8]],
        timeout: Duration,
    ) -> Result<Stream, Error> {
        let config = self.config(address, protocols).map_err(|invalid| Error::Untrusted(invalid.0))?;
        within(timeout, stream.connect(config, address)).await.map_err(Error::of_handshake)
    }

    fn config(&self, address: &str, protocols: &[&[u8]]) -> Result<Arc<ClientConfig>, InvalidCredential> {
        let secrets = self.secrets.as_ref().map(ClusterSecret::read_all).transpose()?.unwrap_or_default();
        let identity = match &self.certificate {
            Some((certificate, key)) => Some(Arc::new(read_identity(certificate, key)?)),
            None => secrets.first().map(|secret| secret.host_identity("admin", &[], UnixTime::now())),
        };
        let hashes: Vec<CaHash> =
            secrets.iter().map(ClusterSecret::ca_hash).chain(self.hashes.iter().copied()).collect();
        let system = || {
            SYSTEM_CAS
                .map(Path::new)
                .into_iter()
                .find(|path| path.exists())
                .map(|path| SecretSource::File(path.into()))
        };
        let ca = self.ca.clone().or_else(|| system().filter(|_| hashes.is_empty()));
        let cas = ca.map(|ca| read_certificates(&ca, "the CA")).transpose()?.unwrap_or_default();
        let name = server_name(address);
        let verifier = Verifier::new(move |leaf, rest, now| {
            let sent = rest.iter().chain([leaf]).filter(|sent| hashes.contains(&CaHash::of(sent)));
            let pinned: Vec<Certificate> = sent.map(|sent| sent.clone().into_owned()).collect();
            if verify_host_of_secret(&roots(pinned.iter().filter(|ca| is_ca_of_secret(ca))), leaf).is_ok() {
                return Ok(());
            }
            verify_server(&roots(cas.iter().chain(&pinned)), leaf, rest, now)?;
            verify_server_name(&ParsedCertificate::try_from(leaf)?, &name)
        });
        Ok(verifier.into_client(identity, protocols))
    }
}
