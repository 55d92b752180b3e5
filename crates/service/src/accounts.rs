//! The users as this host knows them, prepared for calls: found by name or by token, with their rights worked out.
//!
//! An account never changes. When its user does, it is marked as replaced, and the open calls that use it look again.
//!
//! Somebody with a JWT need not be in the table. Such a *guest* gets an account with the roles of its claims, which we
//! keep while it is in use.
//!
//! # Caveats
//! - A host that is cut off from the registry goes on with the users that it knows.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use z4_access::{AccessTable, RoleScope, User, UserRights};
use z4_host::HostHandle;

use crate::browser_sessions::BrowserSessions;
use crate::credential::Credential;
use crate::single_sign_on::{SingleSignOn, SsoIdentity};
use crate::token_uses::TokenUses;
use crate::usage::Usage;

/// Everything that calls need to know about a caller.
pub(crate) struct Account {
    /// The name of the user. Callers who are not in the table have one in angle brackets, which no user can have.
    pub(crate) name: Arc<str>,
    pub(crate) user: User,
    pub(crate) rights: UserRights,
    pub(crate) claim: z4_host::PoolClaim,
    /// None if the user may fill all queues, and so has no share of them.
    pub(crate) tenant: Option<Arc<z4_tasks::Tenant>>,
    /// How often the user has lost a right, as far as this host has seen.
    pub(crate) losses: u64,
    /// Changes the registry under this name.
    pub(crate) handle: HostHandle,
    /// All accounts of a user share this.
    pub(crate) usage: Arc<Usage>,
    is_replaced: AtomicBool,
    replacement: Notify,
}

/// The accounts for one version of the users and roles.
#[derive(Default)]
pub(crate) struct Table {
    pub(crate) version: u64,
    pub(crate) by_name: BTreeMap<Arc<str>, Arc<Account>>,
    pub(crate) by_token: BTreeMap<Vec<u8>, Arc<Account>>,
    access: Arc<AccessTable>,
    /// Invariant: a guest is added only under the lock of [`Accounts::table`], so that no change of roles misses it.
    guests: Mutex<BTreeMap<Arc<SsoIdentity>, Arc<Account>>>,
}

/// All accounts of a host.
pub(crate) struct Accounts {
    handle: HostHandle,
    table: RwLock<Arc<Table>>,
    /// It may do everything if the host asks for no login, and otherwise nothing.
    pub(crate) anonymous: Arc<Account>,
    /// Whoever has the cluster secret, or the certificate of a host.
    pub(crate) secret_holder: Arc<Account>,
    pub(crate) host: Arc<Account>,
    /// Whether this host has had the newest registry at some time since its start. Until then it may lack users.
    pub(crate) has_caught_up: AtomicBool,
    pub(crate) uses: TokenUses,
    pub(crate) browsers: BrowserSessions,
    pub(crate) issuers: OnceLock<Arc<dyn SingleSignOn>>,
}

impl Account {
    fn new(
        handle: &HostHandle,
        name: &str,
        user: User,
        rights: UserRights,
        old: Option<&Arc<Self>>,
    ) -> Arc<Self> {
        let usage = old.map(|old| Arc::clone(&old.usage)).unwrap_or_default();
        let losses = old.map_or(0, |old| old.losses + u64::from(!rights.covers(&old.rights)));
        let (is_replaced, replacement) = Default::default();
        Arc::new(Self {
            name: name.into(),
            claim: crate::shares::claim_of(handle, name, &rights),
            tenant: crate::shares::tenant_of(&rights),
            user,
            rights,
            losses,
            handle: handle.by(name),
            usage,
            is_replaced,
            replacement,
        })
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Acquire)
    }

    /// Tells the open calls to look again, unless `next` is this same account.
    fn replace_by(self: &Arc<Self>, next: Option<&Arc<Self>>) {
        if !next.is_some_and(|next| Arc::ptr_eq(self, next)) {
            self.is_replaced.store(true, Release);
            self.replacement.notify_waiters();
        }
    }

    /// Waits until the user has been changed or removed.
    pub(crate) async fn replaced(&self) {
        let replacement = self.replacement.notified();
        if !self.is_replaced() {
            replacement.await;
        }
    }
}

impl Accounts {
    /// Returns the name that has this digest in its claims, if it is a user's or that of a recent guest of this host.
    pub(crate) fn name_of(&self, digest: u64) -> Option<Arc<str>> {
        let table = Arc::clone(&self.table.read());
        let guests = table.guests.lock();
        let mut all =
            table.by_name.values().chain(guests.values()).chain([&self.secret_holder, &self.anonymous]);
        all.find(|account| account.claim.user == digest).map(|account| Arc::clone(&account.name))
    }

    pub(crate) fn new(handle: &HostHandle) -> Self {
        let special = |name, rights| Account::new(handle, name, User::default(), rights, None);
        let is_open = handle.tls().is_none_or(z4_net::HostTls::allows_anonymous);
        Self {
            handle: handle.clone(),
            table: RwLock::default(),
            anonymous: special(
                "<anonymous>",
                if is_open { UserRights::all() } else { UserRights::default() },
            ),
            secret_holder: special("<secret>", UserRights::all()),
            host: special("<host>", UserRights::all()),
            has_caught_up: AtomicBool::new(false),
            uses: TokenUses::default(),
            browsers: BrowserSessions::default(),
            issuers: OnceLock::new(),
        }
    }

    /// Returns the account that a credential currently belongs to.
    pub(crate) fn find(&self, credential: &Credential) -> Option<Arc<Account>> {
        let table = self.table();
        match credential {
            Credential::Name(name) => table.by_name.get(name).cloned(),
            Credential::Token(digest) => table.by_token.get(&digest[..]).cloned(),
            // Some issuers vouch for anybody, so a login needs a role.
            Credential::Issued(identity) => {
                Some(self.of_identity(identity)).filter(|account| !account.user.roles.is_empty())
            }
        }
    }

    fn of_identity(&self, identity: &Arc<SsoIdentity>) -> Arc<Account> {
        let table = self.table.read();
        let mut guests = table.guests.lock();
        if let Some(account) = table.by_name.get(&*identity.name).or_else(|| guests.get(identity)) {
            return Arc::clone(account);
        }

        let account = self.renew(&table.access, &identity.name, &guest(&table.access, identity), None);
        guests.insert(Arc::clone(identity), Arc::clone(&account));
        account
    }

    /// Forgets the guests who have no open call.
    pub(crate) fn forget_idle_guests(&self) {
        self.table().guests.lock().retain(|_, account| Arc::strong_count(account) > 1);
    }

    /// Returns the accounts for this host's registry, after replacing those whose users have changed.
    pub(crate) fn table(&self) -> Arc<Table> {
        let known = Arc::clone(&self.table.read());
        if known.version == self.handle.registry().access.version {
            return known;
        }
        let mut table = self.table.write();
        let access = Arc::clone(&self.handle.registry().access);
        if table.version != access.version {
            *table = Arc::new(self.next_table(&table, &access));
        }
        Arc::clone(&table)
    }

    fn next_table(&self, table: &Table, access: &Arc<AccessTable>) -> Table {
        let mut next = Table { version: access.version, access: Arc::clone(access), ..Table::default() };

        // Most versions only note the uses of tokens. Then no rights have to be worked out again.
        let has_same_roles = table.access.roles == access.roles;
        for (name, user) in &access.users {
            let account = match table.by_name.get(name.as_str()) {
                Some(old) if has_same_roles && old.user == *user => Arc::clone(old),
                old => self.renew(access, name, user, old),
            };
            next.by_token.extend(user.all_tokens().map(|token| (token.sha256.clone(), Arc::clone(&account))));
            next.by_name.insert(Arc::clone(&account.name), account);
        }
        for (name, old) in &table.by_name {
            old.replace_by(next.by_name.get(name));
        }

        for (identity, old) in table.guests.lock().iter() {
            let is_still_guest = !access.users.contains_key(&identity.name);
            let account =
                is_still_guest.then(|| self.renew(access, &old.name, &guest(access, identity), Some(old)));
            old.replace_by(account.as_ref());
            next.guests.get_mut().extend(account.map(|account| (Arc::clone(identity), account)));
        }
        next
    }

    /// Returns the account for a user. That is `old` itself if nothing has changed.
    fn renew(
        &self,
        access: &AccessTable,
        name: &str,
        user: &User,
        old: Option<&Arc<Account>>,
    ) -> Arc<Account> {
        let rights = access.rights(user);
        match old {
            Some(old) if old.user == *user && old.rights == rights => Arc::clone(old),
            _ => Account::new(&self.handle, name, user.clone(), rights, old),
        }
    }
}

/// Returns a user with those of the claimed roles that exist.
fn guest(access: &AccessTable, identity: &SsoIdentity) -> User {
    let roles = identity.roles.iter().filter(|role| access.role(role).is_some());
    User { roles: roles.map(|role| (role.clone(), RoleScope::default())).collect(), ..User::default() }
}
