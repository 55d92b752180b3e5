//! Checks the passwords that people have chosen, so that guessing is slow and does not hurt others.
//!
//! One slow hash runs at a time, so they take at most one core. For each user, a host tries one wrong password a
//! second. A password that was right is remembered, and never has to wait again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};
use z4_host::{Error, RETRY_AFTER};
use z4_types::Failure;

use crate::accounts::Account;
use crate::refusals::defect;
use crate::tokens::{TokenDigest, digest_of, is_token, token_of_password};

/// How long the answer to a wrong password takes. That is longer than the slow hash, which is skipped for users who do
/// not exist.
pub(crate) const WRONG_PASSWORD_WAIT: Duration = Duration::from_secs(1);
/// How long a password waits for its turn to be hashed.
const TURN_MAX: Duration = Duration::from_secs(5);
/// How many right passwords are remembered. When there are more, all are forgotten.
const REMEMBERED_MAX: usize = 4_096;

pub(crate) struct Passwords {
    turn: Arc<Semaphore>,
    /// The tokens of passwords that were right, by the digest of salt and password.
    remembered: Arc<Mutex<BTreeMap<TokenDigest, String>>>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self { turn: Arc::new(Semaphore::new(1)), remembered: Arc::default() }
    }
}

impl Passwords {
    /// Returns the token that `password` stands for, if it is the user's password or one of the user's tokens.
    pub(crate) async fn token(&self, account: &Account, password: &str) -> Result<Option<String>, Failure> {
        let password = password.to_owned();
        let Some(stored) = account.user.password.clone().filter(|_| !is_token(&password)) else {
            return Ok(Some(password).filter(|token| {
                account.user.all_tokens().any(|known| known.sha256 == digest_of(token.as_bytes()))
            }));
        };
        let key = digest_of(&[&stored.salt, password.as_bytes()].concat());
        let remembered = || self.remembered.lock().get(&key).cloned();
        if let Some(token) = remembered() {
            return Ok(Some(token));
        }
        let mut next_attempt = account.usage.next_password.lock().await;
        if let Some(token) = remembered() {
            return Ok(Some(token));
        }
        sleep_until(next_attempt.unwrap_or_else(Instant::now)).await;
        // This is set first, because a guesser would not wait for the answer.
        *next_attempt = Some(Instant::now() + WRONG_PASSWORD_WAIT);
        let remembered = Arc::clone(&self.remembered);
        // A right password is remembered even if its client has given up, so that its next attempt is quick.
        self.hash(move || {
            let token = token_of_password(&password, &stored.salt, stored.iterations);
            (stored.token.sha256 == digest_of(token.as_bytes())).then(|| {
                let mut remembered = remembered.lock();
                if remembered.len() >= REMEMBERED_MAX {
                    remembered.clear();
                }
                remembered.entry(key).or_insert(token).clone()
            })
        })
        .await
    }

    /// Runs a slow hash on another thread, when it is its turn.
    pub(crate) async fn hash<T: Send + 'static>(
        &self,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let turn = timeout(TURN_MAX, Arc::clone(&self.turn).acquire_owned()).await;
        let turn = turn.map_err(|_| Error::Overloaded(RETRY_AFTER))?;
        let hashed = z4_host::run_blocking(move || (hash(), turn)).await;
        hashed.map(|hashed| hashed.0).map_err(|error| defect(&error.to_string()))
    }
}
