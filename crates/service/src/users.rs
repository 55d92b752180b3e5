//! Calls about users and roles. They need the verb `manage-users`, except for a look at oneself.
//!
//! A change returns when every host that answers uses it, and names the others.

use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout_at};
use z4_access::{AccessCommand, AccessTable, PasswordHash, Resource, StoredToken, Verb};
use z4_types::{Failure, HostId, Millis, ShardId, reason};

use crate::call::CallContext;
use crate::rpc::Rpc;
use crate::service::Service;
use crate::tokens::{is_token, new_password, new_token};

/// How long a host has to confirm a change.
const CONFIRM_MAX: Duration = Duration::from_secs(3);
/// How often a host looks for changes of users, so that it ends the streams of those who were removed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest lifetime of a token: a hundred years, so that every client can show its end.
const LIFETIME_MS_MAX: u64 = 36_525 * 86_400_000;

/// The calls about users and roles. See [`CallContext::users`].
#[derive(Clone, Copy)]
pub struct UserApi<'a>(CallContext<'a>);

/// Returns whether the host uses this version of the users, or a later one.
pub(crate) static CONFIRM: Rpc<u64, bool> = Rpc::new("users.confirm", |context, version| {
    Box::pin(async move {
        context
            .service
            .handle()
            .wait_for_registry(CONFIRM_MAX, |registry| registry.access.version >= version)
            .await?;
        Ok(context.service.0.accounts.table().version >= version)
    })
});

impl<'a> CallContext<'a> {
    /// Returns the calls about users and roles.
    #[must_use]
    pub fn users(self) -> UserApi<'a> {
        UserApi(self)
    }
}

impl UserApi<'_> {
    /// Returns all users and roles, as this host knows them. This works without a majority.
    pub fn table(self) -> Result<Arc<AccessTable>, Failure> {
        self.may_manage()?;
        self.0.handle().router().refuse_if_idle()?;
        Ok(Arc::clone(&self.0.handle().registry().access))
    }

    /// Returns a table with only the caller and the caller's roles. Every user may see that.
    pub fn own(self) -> Result<AccessTable, Failure> {
        let account = self.0.session.account()?;
        let user = &account.user;
        let access = Arc::clone(&self.0.handle().registry().access);
        if account.name.starts_with('<') {
            return Ok(AccessTable::default());
        }

        let roles =
            user.roles.keys().filter_map(|role| Some((role.clone(), access.roles.get(role)?.clone())));
        let mut own = AccessTable {
            version: access.version,
            users: [(account.name.to_string(), user.clone())].into(),
            roles: roles.collect(),
            ..AccessTable::default()
        };
        own.note_uses(&access.last_used);
        Ok(own)
    }

    /// Returns a new token, and what [`UserApi::change`] has to store of it.
    #[must_use]
    pub fn new_token(self) -> (String, StoredToken) {
        new_token(self.0.handle().wall())
    }

    /// Like [`UserApi::new_token`], but the token expires after `lifetime`.
    pub fn new_expiring_token(
        self,
        lifetime: z4_types::DurationMs,
    ) -> Result<(String, StoredToken), Failure> {
        self.may_manage()?;
        if !(1_000..=LIFETIME_MS_MAX).contains(&lifetime.0) {
            let what = "must be between a second and 100 years; omit it for a token that never expires";
            return Err(Failure::invalid("expires_in", reason::FIELD_INVALID, what));
        }

        let (token, mut stored) = self.new_token();
        stored.expires_at = Some(Millis(stored.created_at.0 + lifetime.0));
        Ok((token, stored))
    }

    /// Makes a new token an access key, by adding a sealed copy to what is stored of it.
    pub async fn make_access_key(self, token: &str, stored: &mut StoredToken) -> Result<(), Failure> {
        self.may_manage()?;
        if !self.0.service().is_secured() {
            let what =
                "this cluster is not secured, so it accepts any access key; give it a cluster secret first";
            return Err(Failure::new(z4_types::ErrorKind::Conflict, reason::SEALING_FAILED, what));
        }
        stored.sealed = Some(self.0.seal(crate::sealing::ACCESS_KEY, token).await?);
        Ok(())
    }

    /// Returns what [`UserApi::change`] has to store of a password.
    pub async fn new_password(self, password: String) -> Result<PasswordHash, Failure> {
        self.may_manage()?;
        if is_token(&password) {
            return Err(Failure::invalid(
                "password",
                reason::FIELD_INVALID,
                "looks like a token; choose another name",
            ));
        }
        let now = self.0.handle().wall();
        self.0.service().0.passwords.hash(move || new_password(&password, now)).await
    }

    /// Changes users or roles. Returns the hosts that have not confirmed the change. Until they hear of it, they go on
    /// as before.
    pub async fn change(self, command: AccessCommand) -> Result<Vec<HostId>, Failure> {
        let (call, handle) = (self.0, self.0.session.signed_handle());
        self.may_manage()?;
        call.cluster().catch_up().await?;
        call.write(handle.change(z4_registry::RegistryCommand::Access(command))).await?;

        // The change is made, so nothing may fail from here on. Otherwise a new token would be lost.
        let until = call.deadline.within(CONFIRM_MAX);
        let version = timeout_at(until, handle.newest_registry())
            .await
            .ok()
            .and_then(Result::ok)
            .map(|newest| newest.access.version);
        let unconfirmed = async |host: &HostId| {
            let confirming = CONFIRM.run_at(call.service(), host, ShardId(0), version.unwrap_or(u64::MAX));
            let answer = timeout_at(until, confirming).await;
            (!matches!(answer, Ok(Ok(true)))).then(|| host.clone())
        };
        let hosts = handle.serving_hosts();
        let asked: Vec<_> = hosts.iter().map(&unconfirmed).collect();
        Ok(join_all(asked).await.into_iter().flatten().collect())
    }

    fn may_manage(self) -> Result<(), Failure> {
        self.0.authorize(Verb::ManageUsers, Resource::Cluster)
    }
}

/// Keeps the accounts of this host up to date, also while nobody logs in.
pub(crate) async fn follow(service: &Service) {
    let (accounts, handle) = (&service.0.accounts, service.handle());
    let catch_up = async {
        while handle.newest_registry().await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        accounts.has_caught_up.store(true, Release);
    };
    let look = async {
        loop {
            accounts.table();
            accounts.forget_idle_guests();
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::join!(catch_up, look, crate::token_uses::record(service.handle(), &service.0.accounts.uses));
}
