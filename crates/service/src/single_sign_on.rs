//! What the service needs from an OpenID Connect issuer (ADR-0051).
//!
//! `z4-oidc` implements this. It is a crate of its own, so that a build without it needs no HTTP client.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use z4_types::{Failure, Millis};

/// Who a caller is, according to an issuer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SsoIdentity {
    /// The name of the user, with the prefix of its issuer: `oidc:ann@example.com`.
    pub name: String,
    /// The roles that the claims give. They count only if the table has no user with this name.
    pub roles: BTreeSet<String>,
}

/// What a valid JWT says.
#[derive(Debug, Clone)]
pub struct VerifiedJwt {
    /// Whose it is.
    pub identity: Arc<SsoIdentity>,
    /// From when on it is refused.
    pub expires_at: Millis,
}

/// A sign-in that has begun.
pub struct PendingSignIn {
    /// The issuer's page, to which the browser must go.
    pub url: String,
    /// What only this browser may know. It must bring it to [`SingleSignOn::finish`].
    pub secret: String,
}

/// Checks the JWTs of issuers, and signs browsers in with the authorization code flow.
///
/// All methods fail with `Unauthenticated` if the caller is refused, and with `Unavailable` if the issuer does not
/// answer.
pub trait SingleSignOn: Send + Sync {
    /// Checks the signature, the issuer, the audience and the dates of a JWT.
    fn verify<'a>(&'a self, jwt: &'a [u8]) -> BoxFuture<'a, Result<VerifiedJwt, Failure>>;

    /// Returns the name of the site at which people sign in, or `None` if they cannot.
    fn site(&self) -> Option<&str>;

    /// Begins a sign-in, after which the issuer sends the browser to `redirect_uri`.
    fn begin(&self, redirect_uri: &str) -> Result<PendingSignIn, Failure>;

    /// Redeems the `code` that has come back with `state`.
    fn finish<'a>(
        &'a self,
        secret: &'a str,
        state: &'a str,
        code: &'a str,
    ) -> BoxFuture<'a, Result<VerifiedJwt, Failure>>;
}

/// Returns whether `token` looks like a JWT, which begins with a JSON object in base64.
pub(crate) fn is_jwt(token: &[u8]) -> bool {
    token.starts_with(b"e") && token.contains(&b'.')
}
