//! The token that each call carries: a fixed one, or the newest one in a file.
//!
//! Kubernetes replaces the token file of a service account long before the token expires. So it is enough to read the
//! file again when a call is made and a second has passed. A worker always reads it before it opens a stream,
//! because an old token that has just been revoked would end the worker.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tonic::codegen::http::HeaderValue;
use z4_net::SecretSource;

use crate::url::is_token;

const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Clones are cheap. Headers are marked as sensitive, so `Debug` does not show them.
#[derive(Debug, Clone)]
pub(crate) enum Token {
    Fixed(HeaderValue),
    File(Arc<Mutex<TokenFile>>),
}

#[derive(Debug)]
pub(crate) struct TokenFile {
    path: PathBuf,
    header: HeaderValue,
    read_at: Instant,
}

impl Token {
    /// Returns the token, or why it cannot be used.
    pub(crate) fn new(source: &SecretSource) -> Result<Self, String> {
        match source {
            SecretSource::Text(token) => header(token).map(Self::Fixed),
            SecretSource::File(path) => {
                let header = read(path).map_err(|why| format!("cannot use the token{source}: {why}"))?;
                let path = std::path::absolute(path).map_err(|error| error.to_string())?;
                Ok(Self::File(Arc::new(Mutex::new(TokenFile { path, header, read_at: Instant::now() }))))
            }
        }
    }

    /// Returns the value of the header `authorization`.
    pub(crate) fn header(&self, must_read: bool) -> HeaderValue {
        let mut file = match self {
            Self::Fixed(header) => return header.clone(),
            Self::File(file) => file.lock(),
        };

        // A file can be missing or empty while it is replaced. Then the next call looks again.
        if (must_read || file.read_at.elapsed() >= READ_INTERVAL)
            && let Ok(header) = read(&file.path)
        {
            file.header = header;
            file.read_at = Instant::now();
        }
        file.header.clone()
    }
}

fn read(path: &Path) -> Result<HeaderValue, String> {
    header(&std::fs::read_to_string(path).map_err(|error| error.to_string())?)
}

fn header(token: &str) -> Result<HeaderValue, String> {
    // A token that was read from a file ends with a newline.
    let token = Some(token.trim()).filter(|token| is_token(token));
    let value = token.and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok());
    let mut value = value.ok_or("the token is empty or damaged; copy it again")?;
    value.set_sensitive(true);
    Ok(value)
}
