//! Which issuers a host trusts.

use std::path::PathBuf;

use crate::claims::ClaimMapping;

/// The settings `Z4_OIDC_…`.
#[derive(Debug, Clone)]
pub struct Config {
    /// The URL of the identity provider, exactly as in the claim `iss`.
    pub issuer: Option<String>,
    /// How its claims give a name and roles.
    pub mapping: ClaimMapping,
    /// The dashboard's client id there. Without it, browsers cannot sign in.
    pub client_id: Option<String>,
    /// The file with the secret of that client. It is read for each sign-in.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes that the dashboard asks for, besides `openid`.
    pub scopes: Vec<String>,
    /// The URL of the issuer of Kubernetes' service accounts.
    pub kubernetes_issuer: Option<String>,
    /// The folder with the `ca.crt` and the `token` of our own pod. It need not exist.
    pub kubernetes_account_dir: PathBuf,
    /// The `aud` of the JWTs that programs send.
    pub audience: String,
    /// CAs for the issuers in PEM format, besides those of the system.
    pub ca_file: Option<PathBuf>,
    /// The folder in which keys are kept for the next start.
    pub data_dir: PathBuf,
}

/// Why the settings cannot be used, and what to change.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up single sign-on: {0}")]
pub struct Error(pub(crate) String);
