//! What a caller has proved about itself.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::single_sign_on::SsoIdentity;
use crate::tokens::TokenDigest;

/// What a caller has proved. Its account is found by this, also after the users have changed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Credential {
    /// That it has this name, by a certificate.
    Name(Arc<str>),
    /// That it knows a token of z4.
    Token(TokenDigest),
    /// That an issuer vouches for it.
    Issued(Arc<SsoIdentity>),
}
