//! Finds out who a caller is: by a token, by a certificate, or by a password.
//!
//! A host that is not secured asks nobody. On one that is, a token counts before a certificate.
//!
//! # Invariants
//! - Nobody is logged in over a connection without TLS.
//! - The error of a failed login does not tell whether the user exists, and neither it nor the log repeats what the
//!   caller has sent.
//!
//! # Caveats
//! - Passwords are tried one at a time for each user. So the time that parallel attempts take shows which users have
//!   one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::{Instant, sleep_until};
use z4_access::Token;
use z4_host::ELECTION_WAIT;
use z4_net::{Proof, Remote};
use z4_types::{Failure, Kind, reason};

use crate::accounts::Account;
use crate::passwords::WRONG_PASSWORD_WAIT;
use crate::service::Service;
use crate::session::{Caller, Session, no_login};
use crate::tokens::{TokenDigest, digest_of};

impl Service {
    /// Returns whether this host speaks TLS and knows its callers.
    #[must_use]
    pub fn is_secured(&self) -> bool {
        self.handle().tls().is_some()
    }

    /// Returns the access for the client at the other end of a connection, who has sent `token` or none.
    ///
    /// # Errors
    /// `Unauthenticated`, with the reason `TLS_REQUIRED`, `UNAUTHENTICATED` if the client has shown nothing, or
    /// `LOGIN_FAILED`. `Unavailable` if this host has just started, and may not know the user yet.
    pub fn login(&self, remote: &Remote, token: Option<&[u8]>) -> Result<Session, Failure> {
        let Some(tls) = self.handle().tls() else { return Ok(self.session(Caller::Anonymous)) };
        let accounts = &self.0.accounts;
        match (&remote.proof, token) {
            (Proof::Plaintext, _) | (Proof::Nothing, None) if tls.allows_anonymous() => {
                Ok(self.session(Caller::Anonymous))
            }
            (Proof::Plaintext, _) => Err(self.refuse_login(remote.address, tls_required())),
            (Proof::Nothing, None) => Err(self.refuse_login(remote.address, no_login())),
            (Proof::Host(_), None) => Ok(self.session(Caller::SecretHolder)),
            (Proof::User(name), None) => {
                let account = accounts.table().by_name.get(name).cloned();
                let what = "the common name of the client's certificate is not that of a user; create the user with `z4t user create`";
                self.enter(remote, account.map(|account| (account, None)), what)
            }
            (_, Some(token)) => {
                let digest = digest_of(token);
                let account = accounts.table().by_token.get(&digest[..]).cloned();
                let what = "the token is wrong, or it was revoked, or its user was removed; an admin can make one with `z4t user token`";
                self.enter(remote, account.map(|account| (account, Some(digest))), what)
            }
        }
    }

    /// Returns the access for the user `name`, if the client has proved that it knows one of the user's tokens. This is
    /// for protocols with a challenge, such as MySQL's.
    ///
    /// # Errors
    /// As [`Service::login`].
    pub fn login_by_challenge(
        &self,
        remote: &Remote,
        name: &str,
        is_proved: impl Fn(&Token) -> bool,
    ) -> Result<Session, Failure> {
        if !self.is_secured() || remote.proof == Proof::Plaintext {
            return self.login(remote, None);
        }
        let found = self.0.accounts.table().by_name.get(name).cloned().and_then(|account| {
            let digest =
                account.user.tokens.iter().find(|token| is_proved(token))?.sha256[..].try_into().ok()?;
            Some((account, Some(digest)))
        });
        self.enter(
            remote,
            found,
            "the name of the user or the password is wrong; the password is one of the user's tokens",
        )
    }

    /// Returns a token for [`Service::login`], if `password` is the password of the user `name` or one of the user's
    /// tokens. It is valid on all hosts, until the password is changed.
    ///
    /// # Errors
    /// As [`Service::login`]. `Overloaded` if too many passwords are being checked.
    pub async fn token_for(&self, remote: &Remote, name: &str, password: &str) -> Result<String, Failure> {
        if remote.proof == Proof::Plaintext {
            return Err(self.refuse_login(remote.address, tls_required()));
        }
        let answer_at = Instant::now() + WRONG_PASSWORD_WAIT;
        let account = self.0.accounts.table().by_name.get(name).cloned();
        if let Some(account) = account
            && let Some(token) = self.0.passwords.token(&account, password).await?
        {
            return Ok(token);
        }
        sleep_until(answer_at).await;
        Err(self.unknown_login(remote, "the name of the user or the password is wrong"))
    }

    fn enter(
        &self,
        remote: &Remote,
        found: Option<(Arc<Account>, Option<TokenDigest>)>,
        what: &str,
    ) -> Result<Session, Failure> {
        found
            .map(|(account, token)| Session::new(self, account, token))
            .ok_or_else(|| self.unknown_login(remote, what))
    }

    fn unknown_login(&self, remote: &Remote, what: &str) -> Failure {
        // A worker that is told "wrong token" gives up.
        if let Err(closed) = self.require_open() {
            return closed;
        }

        // The user may have been created while this host was down or hanging.
        let is_outlier = self.handle().impairment().is_some_and(|own| own.is_outlier);
        if !self.0.accounts.has_caught_up.load(Relaxed) || is_outlier {
            let what = "this host does not know this login, but it has not heard from its cluster yet; try again, or use another host";
            return Failure::new(Kind::Unavailable, reason::STARTING, what).with_retry_after(ELECTION_WAIT);
        }
        self.refuse_login(remote.address, Failure::new(Kind::Unauthenticated, reason::LOGIN_FAILED, what))
    }

    fn refuse_login(&self, from: SocketAddr, failure: Failure) -> Failure {
        self.0.denials.count_login(self.uptime(), from, &failure);
        failure
    }
}

fn tls_required() -> Failure {
    let what = "this cluster is secured, and the connection has no TLS; set Z4_URL to the one that `z4t user create` has printed, \
                or give your client the CA (`z4t ca`) and a token";
    Failure::new(Kind::Unauthenticated, reason::TLS_REQUIRED, what)
}
