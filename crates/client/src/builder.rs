//! Sets up a client: where the cluster is, whom to trust, and how to log in.
//!
//! A client speaks TLS if it has anything that needs it: a token, a CA, a cluster secret or a certificate. Otherwise it
//! speaks plain TCP, which only a cluster without a secret accepts.
//!
//! # Invariants
//! - A token is never sent without TLS, and `Debug` does not show it.

use std::path::PathBuf;
use std::time::Duration;

use z4_net::{ClientTls, SecretSource};
use z4_proto::reason;
use z4_types::ErrorKind;

use crate::call::{CallOptions, SPAN_MAX};
use crate::channel::Login;
use crate::endpoints::Endpoints;
use crate::token::Token;
use crate::{Client, Error, Url};

/// The deadline of a call if the builder sets none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The address of the cluster if the environment names none.
const ADDRESS_DEFAULT: &str = "localhost:6355";

/// Sets up a [`Client`]. See [`Client::builder`].
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    /// The error is that of an address which is a wrong URL.
    url: Result<Url, Error>,
    /// It counts before the token of the URL.
    token: Option<SecretSource>,
    tls: Option<ClientTls>,
    rules: CallOptions,
}

impl ClientBuilder {
    /// Returns a builder for the cluster and the user that `url` names.
    pub fn from_url(url: Url) -> Self {
        Self::new(Ok(url))
    }

    /// Returns a builder with the settings of the environment. A variable that is empty counts as not set.
    ///
    /// | variable | meaning |
    /// |---|---|
    /// | `Z4_URL` | a [`Url`] |
    /// | `Z4_TARGET` | without `Z4_URL`: addresses, separated by commas. The default is `localhost:6355` |
    /// | `Z4_TOKEN` | a token, in place of that in the URL |
    /// | `Z4_TOKEN_FILE` | a file with the token, in place of both. See [`ClientBuilder::token_file`] |
    /// | `Z4_CA_FILE` | a file with the trusted CAs, in place of the hashes in the URL |
    /// | `Z4_CERT_FILE`, `Z4_KEY_FILE` | a certificate that names a user, and its key |
    ///
    /// # Errors
    /// `Invalid` if the URL is not valid, or there is only one of certificate and key.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let mut url = match (variable("Z4_URL"), variable("Z4_TARGET")) {
            (Some(url), _) => url.parse()?,
            (None, Some(url)) if url.starts_with(Url::SCHEME) => url.parse()?,
            (None, target) => {
                joined(target.as_deref().unwrap_or(ADDRESS_DEFAULT).split(',').map(Into::into))?
            }
        };
        url.token = variable("Z4_TOKEN").or(url.token);
        let file = |name| variable(name).map(|path| SecretSource::File(path.into()));
        let certificate = match (file("Z4_CERT_FILE"), file("Z4_KEY_FILE")) {
            (Some(_), None) | (None, Some(_)) => {
                return Err(invalid("set both Z4_CERT_FILE and Z4_KEY_FILE, or neither"));
            }
            (certificate, key) => certificate.zip(key),
        };
        let tls = ClientTls { ca: file("Z4_CA_FILE"), certificate, ..ClientTls::default() };
        if tls.ca.is_some() {
            url.ca_hashes.clear();
        }
        Ok(Self {
            token: file("Z4_TOKEN_FILE"),
            tls: Some(tls).filter(|tls| *tls != ClientTls::default()),
            ..Self::from_url(url)
        })
    }

    fn new(url: Result<Url, Error>) -> Self {
        Self {
            url,
            token: None,
            tls: None,
            rules: CallOptions { timeout: TIMEOUT_DEFAULT, fail_fast: false },
        }
    }

    /// Makes the client speak TLS. It also trusts the CAs of its URL, if it has one.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Logs in with a token, in place of that in the URL. The client then speaks TLS. If you name no CA, it trusts
    /// those of the system.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(SecretSource::Text(token.into()));
        self
    }

    /// Does the same with the token in a file, such as that of a Kubernetes service account. The file is read again
    /// about once a second, so the token can be replaced before it expires.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token = Some(SecretSource::File(path.into()));
        self
    }

    /// Sets how long a call can take. The default is 5 s, and the limit is 24 h. A push whose outcome is in doubt
    /// ends after nine minutes, because the server would soon forget its request id.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.rules.timeout = timeout.min(SPAN_MAX);
        self
    }

    /// Makes calls fail as soon as every address has refused the connection, instead of trying until the deadline.
    /// This is good for command-line tools, where somebody is waiting.
    pub fn fail_fast(mut self, on: bool) -> Self {
        self.rules.fail_fast = on;
        self
    }

    /// Returns the client. Nothing is sent yet.
    ///
    /// # Errors
    /// `Invalid` if an address is not `host:port`, there is none, or the token or a file for TLS cannot be used.
    pub fn build(self) -> Result<Client, Error> {
        let Url { addresses, token, ca_hashes } = self.url?;
        let token = self.token.or(token.map(SecretSource::Text));
        let login = if self.tls.is_some() || token.is_some() || !ca_hashes.is_empty() {
            let mut tls = self.tls.unwrap_or_default();
            tls.hashes.extend(ca_hashes);
            tls.check().map_err(|why| invalid(&why.to_string()))?;
            Some(Login {
                tls,
                token: token.as_ref().map(Token::new).transpose().map_err(|why| invalid(&why))?,
            })
        } else {
            None
        };
        Ok(Client::new(Endpoints::new(&addresses)?.with_login(login), self.rules))
    }
}

impl Client {
    /// Returns a client of the cluster with hosts at `addresses`. Each is `host:port`, `host` for port 6355, or a whole
    /// [`Url`]. Nothing is sent yet: the client connects when it needs to, and again when a connection breaks.
    ///
    /// # Errors
    /// As [`ClientBuilder::build`].
    pub fn connect<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Result<Self, Error> {
        Self::builder(addresses).build()
    }

    /// Returns a client of the cluster that a connection string names; see [`Url`].
    ///
    /// # Errors
    /// `Invalid` if it is not valid.
    pub fn from_url(url: &str) -> Result<Self, Error> {
        ClientBuilder::from_url(url.parse()?).build()
    }

    /// Returns a client of the cluster that `Z4_URL` names. See [`ClientBuilder::from_env`] for the other variables.
    ///
    /// # Errors
    /// `Invalid` if a variable or a file cannot be used.
    pub fn from_env() -> Result<Self, Error> {
        ClientBuilder::from_env()?.build()
    }

    /// Returns a builder for a client, with which you can set a deadline or a token, for example.
    pub fn builder<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ClientBuilder {
        ClientBuilder::new(joined(addresses.into_iter().map(Into::into)))
    }
}

/// Returns one URL for several addresses, or for one that is a URL already.
fn joined(addresses: impl Iterator<Item = String>) -> Result<Url, Error> {
    let addresses: Vec<String> = addresses.collect();
    match (addresses.iter().find(|address| address.starts_with(Url::SCHEME)), addresses.len()) {
        (None, _) => Ok(Url { addresses, ..Url::default() }),
        (Some(url), 1) => url.parse(),
        (Some(_), _) => Err(invalid("give either addresses or one URL; a URL can have several addresses")),
    }
}

fn invalid(what: &str) -> Error {
    Error::new(ErrorKind::Invalid, reason::FIELD_INVALID, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(variables: &[(&str, &str)]) -> Result<ClientBuilder, Error> {
        ClientBuilder::from_variables(|name| {
            variables.iter().find(|each| each.0 == name).map(|each| each.1.into())
        })
    }

    #[test]
    fn single_variables_replace_their_parts_of_the_url() {
        let url = |variables: &[_]| of(variables).and_then(|builder| builder.url).expect("is valid").reveal();
        let whole = format!("z4://old@a?ca={}", "0".repeat(64));
        assert_eq!(url(&[]), "z4://localhost:6355");
        assert_eq!(url(&[("Z4_TARGET", "b,c"), ("Z4_TOKEN", "new")]), "z4://new@b,c");
        assert_eq!(url(&[("Z4_URL", &whole), ("Z4_TARGET", "b")]), whole);
        assert_eq!(url(&[("Z4_URL", &whole), ("Z4_TOKEN", "new"), ("Z4_CA_FILE", "ca.pem")]), "z4://new@a");
        assert!(of(&[("Z4_CERT_FILE", "me.crt")]).is_err());
    }

    #[tokio::test]
    async fn nothing_shows_the_token() {
        let builder = Client::builder([format!("z4://z4token_x@a?ca={}", "0".repeat(64))]);
        let client = builder.clone().build().expect("is valid");
        let channel = client.endpoints().to(crate::endpoints::RouteKey::Nothing);
        let errors = ["z4token_x@a", "z4token_x", "z4:/z4token_x@a"]
            .map(|text| Client::connect([text]).expect_err(text));
        let shown = format!("{builder:?} {client:?} {channel:?} {errors:?}");
        assert!(!shown.contains("z4token"), "{shown}");
    }
}
