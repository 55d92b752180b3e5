//! Finds out who a caller is: by a token, a JWT, a certificate or a password.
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

use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

use tokio::time::{Instant, sleep_until};
use z4_access::StoredToken;
use z4_host::ELECTION_WAIT;
use z4_net::{RemotePeer, TlsIdentity};
use z4_types::{ErrorKind, Failure, Millis, reason};

use crate::credential::Credential;
use crate::passwords::WRONG_PASSWORD_WAIT;
use crate::service::Service;
use crate::session::{BuiltinCaller, Login, Session, no_login};
use crate::single_sign_on::{SingleSignOn, SsoIdentity, is_jwt};
use crate::tokens::digest_of;

/// What a door needs to check a signed request.
pub struct AccessKey {
    /// Whose share a request uses until its signature is checked. All keys of a user have the same, which is not that
    /// of the user's other requests.
    pub unverified_user: u64,
    /// The token with which the request must be signed. If it is, pass this to [`Service::login`].
    pub secret: String,
}

impl Service {
    /// Lets callers log in through issuers. Call it before a door opens.
    ///
    /// # Panics
    /// Panics if it is called twice.
    pub fn set_single_sign_on(&self, issuers: Arc<dyn SingleSignOn>) {
        assert!(self.0.accounts.issuers.set(issuers).is_ok(), "the issuers are set only once");
    }

    /// Returns the issuers, if this host has any.
    #[must_use]
    pub fn single_sign_on(&self) -> Option<&dyn SingleSignOn> {
        self.0.accounts.issuers.get().map(Arc::as_ref)
    }

    /// Returns whether this host speaks TLS and knows its callers.
    #[must_use]
    pub fn is_secured(&self) -> bool {
        self.handle().tls().is_some()
    }

    /// Returns the access for the client at the other end of a connection, who has sent `token` or none.
    ///
    /// # Errors
    /// `Unauthenticated`, with the reason `TLS_REQUIRED`, `UNAUTHENTICATED` if the client has shown nothing, or
    /// `LOGIN_FAILED`. `Unavailable` if this host has just started, and may not know the user yet, or if the
    /// issuer of a JWT is needed and does not answer.
    pub async fn login(&self, remote: &RemotePeer, token: Option<&[u8]>) -> Result<Session, Failure> {
        let Some(tls) = self.handle().tls() else { return Ok(self.session(BuiltinCaller::Anonymous)) };
        match (&remote.proof, token) {
            (TlsIdentity::Plaintext, _) | (TlsIdentity::Nothing, None) if tls.allows_anonymous() => {
                Ok(self.session(BuiltinCaller::Anonymous))
            }
            (TlsIdentity::Plaintext, _) => Err(self.refuse_login(remote.address, tls_required())),
            (TlsIdentity::Nothing, None) => Err(self.refuse_login(remote.address, no_login())),
            (TlsIdentity::Host(_), None) => Ok(self.session(BuiltinCaller::SecretHolder)),
            (TlsIdentity::User(name), None) => {
                let what = "the common name in the client certificate is not a known user; create the user with \
                     `z4t user create`";
                self.enter(remote, Credential::Name(Arc::clone(name)), None, &what)
            }
            (_, Some(jwt)) if is_jwt(jwt) => {
                let verified = self.issuers(remote)?.verify(jwt).await;
                let verified = verified.map_err(|failure| self.refuse_login(remote.address, failure))?;
                self.enter_as(remote, &verified.identity, Some(verified.expires_at))
            }
            (_, Some(token)) => {
                let what = "the token is invalid or revoked, or its user was removed; an admin can create a token \
                     with `z4t user token`";
                self.enter(remote, Credential::Token(digest_of(token)), None, &what)
            }
        }
    }

    /// Returns the access for a browser that comes back from the issuer. See [`SingleSignOn::finish`].
    ///
    /// # Errors
    /// As [`Service::login`].
    pub async fn login_by_code(
        &self,
        remote: &RemotePeer,
        secret: &str,
        state: &str,
        code: &str,
    ) -> Result<Session, Failure> {
        if !self.accepts_credentials(remote) {
            return Err(self.refuse_login(remote.address, tls_required()));
        }
        let verified = self.issuers(remote)?.finish(secret, state, code).await;
        let verified = verified.map_err(|failure| self.refuse_login(remote.address, failure))?;

        // An ID token often lasts only minutes. It proves the sign-in, and does not limit the session.
        self.enter_as(remote, &verified.identity, None)
    }

    /// Returns the access for the user `name`, if the client has proved that it knows one of the user's tokens. This is
    /// for protocols with a challenge, such as MySQL's.
    ///
    /// # Errors
    /// As [`Service::login`].
    pub async fn login_by_challenge(
        &self,
        remote: &RemotePeer,
        name: &str,
        is_proved: impl Fn(&StoredToken) -> bool,
    ) -> Result<Session, Failure> {
        if !self.accepts_credentials(remote) {
            return self.login(remote, None).await;
        }

        let table = self.0.accounts.table();
        let mut tokens = table.by_name.get(name).into_iter().flat_map(|account| &account.user.tokens);
        let what = "the user name or password is wrong; the password is one of the user's tokens";
        match tokens.find(|token| is_proved(token)).and_then(|token| token.sha256[..].try_into().ok()) {
            Some(digest) => self.enter(remote, Credential::Token(digest), None, &what),
            None => Err(self.unknown_login(remote, what)),
        }
    }

    /// Returns the access key with this id. `None` if signatures mean nothing on this connection.
    ///
    /// # Errors
    /// As [`Service::login`].
    pub fn access_key(&self, remote: &RemotePeer, id: &str) -> Result<Option<AccessKey>, Failure> {
        let number = StoredToken::number_in(id);
        let is_made_up =
            number.is_none() && self.handle().tls().is_some_and(z4_net::HostTls::allows_anonymous);
        if !self.accepts_credentials(remote) || is_made_up {
            return Ok(None);
        }

        // The number of a token is the start of its digest.
        let table = self.0.accounts.table();
        let found = number.and_then(|number| {
            let (_, account) = table.by_token.range(number.to_be_bytes().to_vec()..).next()?;
            let tokens = &account.user.tokens;
            let sealed = tokens.iter().find(|token| token.number() == number)?.sealed.as_ref()?;
            Some((tokens.first()?.number(), sealed))
        });
        let what = "the access key is invalid or revoked; an admin can create a key with `z4t user token USER --access-key`";
        let (unverified_user, sealed) = found.ok_or_else(|| self.unknown_login(remote, what))?;

        let secret = self.unseal(crate::sealing::ACCESS_KEY, sealed);
        let secret =
            secret.map_err(|failure| self.refuse_login(remote.address, login_failed(&failure.message)))?;
        Ok(Some(AccessKey { unverified_user, secret }))
    }

    /// Returns a token for [`Service::login`], if `password` is the password of the user `name` or one of the user's
    /// tokens, or a valid JWT. It is valid on all hosts, until the password is changed.
    ///
    /// # Errors
    /// As [`Service::login`]. `Overloaded` if too many passwords are being checked.
    pub async fn token_for(
        &self,
        remote: &RemotePeer,
        name: &str,
        password: &str,
    ) -> Result<String, Failure> {
        if remote.proof == TlsIdentity::Plaintext {
            return Err(self.refuse_login(remote.address, tls_required()));
        }
        if is_jwt(password.as_bytes()) && self.login(remote, Some(password.as_bytes())).await.is_ok() {
            return Ok(password.to_owned());
        }

        let answer_at = Instant::now() + WRONG_PASSWORD_WAIT;
        let account = self.0.accounts.table().by_name.get(name).cloned();
        if let Some(account) = account
            && let Some(token) = self.0.passwords.token(&account, password).await?
        {
            // Clients of etcd would ask again for ever if we gave them a token that has expired.
            self.login(remote, Some(token.as_bytes())).await?;
            return Ok(token);
        }
        sleep_until(answer_at).await;
        Err(self.unknown_login(remote, "the user name or password is wrong"))
    }

    /// Returns whether anybody can log in on this connection.
    pub(crate) fn accepts_credentials(&self, remote: &RemotePeer) -> bool {
        self.is_secured() && remote.proof != TlsIdentity::Plaintext
    }

    fn issuers(&self, remote: &RemotePeer) -> Result<&dyn SingleSignOn, Failure> {
        let what =
            "this host accepts no JWTs, because Z4_OIDC_ISSUER is not set; use a token from `z4t user token`";
        self.single_sign_on().ok_or_else(|| self.refuse_login(remote.address, login_failed(what)))
    }

    fn enter_as(
        &self,
        remote: &RemotePeer,
        identity: &Arc<SsoIdentity>,
        expires_at: Option<Millis>,
    ) -> Result<Session, Failure> {
        // The backup may lock this user out, or give it fewer roles than its claims do.
        let registry = self.handle().registry();
        if registry.awaits_restore() && !registry.access.users.contains_key(&identity.name) {
            self.require_open()?;
        }

        self.enter(remote, Credential::Issued(Arc::clone(identity)), expires_at, &NoRole(&identity.name))
    }

    /// Every login of a user ends here. `if_unknown` is the message for a credential that has no account.
    pub(crate) fn enter(
        &self,
        remote: &RemotePeer,
        credential: Credential,
        expires_at: Option<Millis>,
        if_unknown: &dyn Display,
    ) -> Result<Session, Failure> {
        let accounts = &self.0.accounts;
        let account =
            accounts.find(&credential).ok_or_else(|| self.unknown_login(remote, &if_unknown.to_string()))?;
        let token = match &credential {
            Credential::Token(digest) => account.user.all_tokens().find(|token| token.sha256 == digest),
            Credential::Name(_) | Credential::Issued(_) => None,
        };

        let token_expires_at = token.and_then(|token| token.expires_at);
        if token_expires_at.is_some_and(|at| at <= self.handle().wall()) {
            let what = format!(
                "the token has expired; an admin can create a new token with `z4t user token {}`",
                account.name
            );
            return Err(self.refuse_login(remote.address, login_failed(&what)));
        }

        let login = Login {
            credential,
            expires_at: expires_at.into_iter().chain(token_expires_at).min(),
            _token: token.map(|token| accounts.uses.begin(token)),
        };
        Ok(Session::new(self, account, login))
    }

    fn unknown_login(&self, remote: &RemotePeer, what: &str) -> Failure {
        // A worker that is told "wrong token" gives up.
        match self.require_all_users_known() {
            Ok(()) => self.refuse_login(remote.address, login_failed(what)),
            Err(doubt) => doubt,
        }
    }

    /// Fails if a user whom this host does not know may exist all the same.
    pub(crate) fn require_all_users_known(&self) -> Result<(), Failure> {
        self.require_open()?;

        // The user may have been created while this host was down or hanging.
        let is_outlier = self.handle().impairment().is_some_and(|own| own.is_outlier);
        if !self.0.accounts.has_caught_up.load(Acquire) || is_outlier {
            let what = "this host cannot verify the login until it has synced with its cluster; try again, \
                 or use another host";
            return Err(
                Failure::new(ErrorKind::Unavailable, reason::STARTING, what).with_retry_after(ELECTION_WAIT)
            );
        }
        Ok(())
    }

    /// Counts and logs a failed login, and returns its failure.
    pub fn refuse_login(&self, from: SocketAddr, failure: Failure) -> Failure {
        self.0.denials.count_login(self.uptime(), from, &failure);
        failure
    }
}

/// Tells somebody with a valid JWT why that is not enough.
struct NoRole<'a>(&'a str);

impl Display for NoRole<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0;
        write!(
            f,
            "user {name} has no role in this cluster; an admin can grant a role through the issuer's \
             claims, or with `z4t user create {name} --no-token --role ROLE`"
        )
    }
}

pub(crate) fn login_failed(what: &str) -> Failure {
    Failure::new(ErrorKind::Unauthenticated, reason::LOGIN_FAILED, what)
}

fn tls_required() -> Failure {
    let what = "this cluster requires TLS, and the connection is not encrypted; set Z4_URL to the URL that `z4t \
         user create` printed, or give your client the CA (`z4t ca`) and a token. If there are no users \
         yet, give z4t the cluster secret with --secret-file";
    Failure::new(ErrorKind::Unauthenticated, reason::TLS_REQUIRED, what)
}
