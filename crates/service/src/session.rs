//! A caller's access to the service, and the one place that decides what the caller may do.
//!
//! # Invariants
//! - Every typed call asks [`Session::authorize`] before it does anything. A test in `bin/z4` tries all methods of all
//!   doors.
//! - A refusal names only what the caller has named.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use z4_access::{NameSet, Resource, TargetKind, Verb};
use z4_host::{HostHandle, PoolClaim, PoolKind, PoolPermit};
use z4_types::{ErrorKind, Failure, FailureDetail, Millis, reason};

use crate::accounts::Account;
use crate::credential::Credential;
use crate::service::Service;
use crate::token_uses::InUse;

/// How often a login that will expire looks at the clock, because somebody may set it.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// A caller who is not in the table of users. Users get their session from [`Service::login`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltinCaller {
    /// A client that has not said who it is. It may do everything if the host is not secured, and otherwise nothing.
    Anonymous,
    /// Whoever has the cluster secret, or the certificate of a host. It may do everything.
    SecretHolder,
    /// The host itself, for work in the background. It may do everything.
    Host,
}

/// A caller's access to the service. Keep it as long as the caller's connection or stream. Clones are cheap.
#[derive(Clone)]
pub struct Session {
    service: Service,
    /// The account at the time of the login.
    account: Arc<Account>,
    pub(crate) login: Login,
}

/// How a caller has logged in.
#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) credential: Credential,
    pub(crate) expires_at: Option<Millis>,
    pub(crate) _token: Option<InUse>,
}

impl Service {
    /// Returns the access of a user whom the host's own settings name, without a login.
    ///
    /// # Errors
    /// `NotFound` if there is no such user. `Unavailable` if this host cannot tell yet.
    pub fn session_of(&self, user: &str) -> Result<Session, Failure> {
        let credential = Credential::Name(user.into());
        let Some(account) = self.0.accounts.find(&credential) else {
            self.require_all_users_known()?;
            let what = format!("user {user} does not exist; create it");
            return Err(Failure::new(ErrorKind::NotFound, reason::LOGIN_FAILED, what));
        };
        Ok(Session::new(self, account, Login { credential, expires_at: None, _token: None }))
    }

    /// Returns the access for `caller`.
    #[must_use]
    pub fn session(&self, caller: BuiltinCaller) -> Session {
        let accounts = &self.0.accounts;
        let account = match caller {
            BuiltinCaller::Anonymous => &accounts.anonymous,
            BuiltinCaller::SecretHolder => &accounts.secret_holder,
            BuiltinCaller::Host => &accounts.host,
        };
        let credential = Credential::Name(Arc::clone(&account.name));
        Session::new(self, Arc::clone(account), Login { credential, expires_at: None, _token: None })
    }
}

impl Session {
    pub(crate) fn new(service: &Service, account: Arc<Account>, login: Login) -> Self {
        Self { service: service.clone(), account, login }
    }

    /// Returns a copy for work that outlives the caller's connection, and so does not count as a use of its token.
    pub(crate) fn without_token(&self) -> Self {
        Self { login: Login { _token: None, ..self.login.clone() }, ..self.clone() }
    }

    /// Returns the service.
    #[must_use]
    pub fn service(&self) -> &Service {
        &self.service
    }

    /// Returns the name of the user, or `<anonymous>`, `<secret>` or `<host>`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.account.name
    }

    /// Returns the caller's claim to the pools of a host.
    #[must_use]
    pub fn claim(&self) -> PoolClaim {
        self.account.claim
    }

    /// Takes `amount` of one of this host's pools.
    ///
    /// # Errors
    /// `Overloaded` if that is more than the caller's share.
    pub fn take(&self, pool: PoolKind, amount: usize) -> Result<PoolPermit, Failure> {
        self.service.pool(pool).take(self.claim(), amount)
    }

    /// Returns whether the caller has said who it is.
    #[must_use]
    pub fn is_named(&self) -> bool {
        !Arc::ptr_eq(&self.account, &self.service.0.accounts.anonymous)
    }

    /// Checks that the caller may do `verb` to all of `resource`. All typed calls do this themselves.
    ///
    /// # Errors
    /// `Unauthenticated` or `Denied`. `Unavailable` if a restore has closed the cluster.
    pub fn authorize(&self, verb: Verb, resource: Resource<'_>) -> Result<(), Failure> {
        if !self.account()?.rights.allows(verb, resource) {
            return Err(self.deny(verb, resource.realm(), &resource));
        }

        // An operator must still be able to look at a host that is impaired.
        let only_looks = matches!(verb, Verb::Monitor | Verb::Read);
        let may_be_removed =
            self.service.handle().router().has_outdated_registry() && self.service.is_secured();
        if may_be_removed && !only_looks {
            let what =
                "this host is impaired, and cannot check your permissions with its cluster; use another host";
            return Err(Failure::new(ErrorKind::Unavailable, reason::STARTING, what));
        }

        // Programs take a missing key for a fact, for example that nobody holds a lock. Queues may be looked at.
        let needs_data = match verb {
            Verb::Push | Verb::Consume | Verb::Change | Verb::Configure => true,
            Verb::Read => resource.realm() == TargetKind::Keys,
            _ => false,
        };
        let is_client = !Arc::ptr_eq(&self.account, &self.service.0.accounts.host);
        if needs_data && is_client { self.service.require_open() } else { Ok(()) }
    }

    /// Returns whether [`Session::authorize`] would succeed, and counts no refusal. Lists use it to leave things out.
    #[must_use]
    pub fn allows(&self, verb: Verb, resource: Resource<'_>) -> bool {
        self.account().is_ok_and(|account| account.rights.allows(verb, resource))
    }

    /// Returns the names in `realm` on which the caller may do `verb`.
    ///
    /// # Errors
    /// As [`Session::authorize`], if there are none.
    pub fn allowed_names(&self, verb: Verb, realm: TargetKind) -> Result<NameSet, Failure> {
        self.account()?
            .rights
            .names(verb, realm)
            .cloned()
            .ok_or_else(|| self.deny(verb, realm, &Resource::Any(realm)))
    }

    /// Checks that the caller is logged in, for calls that every user may make.
    ///
    /// # Errors
    /// `Unauthenticated`.
    pub fn require_login(&self) -> Result<(), Failure> {
        self.account().map(drop)
    }

    /// Waits until the login has ended, or the user has lost a right. A door must then end the caller's streams with
    /// the returned failure: `Unauthenticated`, or `Unavailable` with the reason `RIGHTS_CHANGED`, after which the
    /// client should open them again.
    pub async fn revoked(&self) -> Failure {
        let Some(expires_at) = self.login.expires_at else { return self.lost_rights().await };
        tokio::select! {
            failure = self.lost_rights() => failure,
            failure = Box::pin(self.expired(expires_at)) => failure,
        }
    }

    async fn expired(&self, at: Millis) -> Failure {
        while let Some(left @ 1..) = at.0.checked_sub(self.service.handle().wall().0) {
            tokio::time::sleep(Duration::from_millis(left).min(CLOCK_INTERVAL)).await;
        }

        // `Unauthenticated` would end a worker, although it may have a new token by now.
        let what = format!("the token of user {} has expired; repeat the call with a new token", self.name());
        Failure::new(ErrorKind::Unavailable, reason::RIGHTS_CHANGED, what)
    }

    async fn lost_rights(&self) -> Failure {
        let mut account = Arc::clone(&self.account);
        loop {
            account.replaced().await;
            match self.account() {
                Err(failure) => return self.stream_failure(failure),
                // The stream may have used a right that came and went since we last looked.
                Ok(new) if new.losses == account.losses && new.rights.covers(&account.rights) => {
                    account = new.into_owned()
                }
                Ok(_) => {
                    let what =
                        format!("the permissions of user {} have changed; repeat the call", self.name());
                    return Failure::new(ErrorKind::Unavailable, reason::RIGHTS_CHANGED, what);
                }
            }
        }
    }

    /// Returns what a stream should end with after `failure`. A revoked token must not end a worker that has a new one.
    pub(crate) fn stream_failure(&self, failure: Failure) -> Failure {
        if self.owner_of_revoked_token().is_none() {
            return failure;
        }
        let what = format!("the token of user {} was revoked; repeat the call with a new token", self.name());
        Failure::new(ErrorKind::Unavailable, reason::RIGHTS_CHANGED, what)
    }

    /// Returns the caller's user if that still exists, but the caller's token has been revoked.
    pub(crate) fn owner_of_revoked_token(&self) -> Option<Arc<Account>> {
        let is_revoked = matches!(self.login.credential, Credential::Token(_)) && self.account().is_err();
        let name = is_revoked.then(|| Credential::Name(Arc::clone(&self.account.name)))?;
        self.service.0.accounts.find(&name)
    }

    /// Returns the caller's account as it is now.
    pub(crate) fn account(&self) -> Result<Cow<'_, Arc<Account>>, Failure> {
        let accounts = &self.service.0.accounts;
        if Arc::ptr_eq(&self.account, &accounts.anonymous)
            && !self.account.rights.allows(Verb::Monitor, Resource::Cluster)
        {
            return Err(no_login());
        }
        if !self.account.is_replaced() {
            return Ok(Cow::Borrowed(&self.account));
        }
        accounts.find(&self.login.credential).map(Cow::Owned).ok_or_else(|| {
            let what = format!("user {} was removed, or the token was revoked", self.name());
            Failure::new(ErrorKind::Unauthenticated, reason::LOGIN_FAILED, what)
                .with_detail(FailureDetail::LoginRevoked)
        })
    }

    /// Returns what the caller has used on this host.
    pub(crate) fn usage(&self) -> &crate::usage::Usage {
        &self.account.usage
    }

    /// Returns the host, with the caller's name for the audit trail.
    pub(crate) fn signed_handle(&self) -> &HostHandle {
        &self.account.handle
    }

    /// Counts and returns the refusal of a caller who lacks `verb` on `what`.
    pub(crate) fn deny(&self, verb: Verb, realm: TargetKind, what: &dyn std::fmt::Display) -> Failure {
        let what = format!(
            "user {} has no role that allows `{verb}` on {what}; an admin can grant one with `z4t user grant`",
            self.name()
        );
        let failure = Failure::new(ErrorKind::Denied, reason::PERMISSION_DENIED, what);
        self.service.0.denials.count_user(self.service.uptime(), Some((verb, realm)), &failure);
        failure
    }
}

pub(crate) fn no_login() -> Failure {
    let what = "this cluster requires a login, and the call has no token; set Z4_URL or Z4_TOKEN, or send \
         `authorization: Bearer TOKEN`";
    Failure::new(ErrorKind::Unauthenticated, reason::UNAUTHENTICATED, what)
}
