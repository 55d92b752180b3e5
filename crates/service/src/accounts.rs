//! The users as this host knows them, prepared for calls: found by name or by token, with their rights worked out.
//!
//! An account never changes. When its user does, it is marked as replaced, and the open calls that use it look again.
//!
//! # Caveats
//! - A host that is cut off from the registry goes on with the users that it knows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::RwLock;
use tokio::sync::Notify;
use z4_access::{Rights, User};
use z4_host::Handle;

use crate::usage::Usage;

/// Everything that calls need to know about a caller.
pub(crate) struct Account {
    /// The name of the user. Callers who are not in the table have one in angle brackets, which no user can have.
    pub(crate) name: Arc<str>,
    pub(crate) user: User,
    pub(crate) rights: Rights,
    /// How often the user has lost a right, as far as this host has seen.
    pub(crate) losses: u64,
    /// Changes the registry under this name.
    pub(crate) handle: Handle,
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
}

/// All accounts of a host.
pub(crate) struct Accounts {
    handle: Handle,
    table: RwLock<Arc<Table>>,
    /// It may do everything if the host asks for no login, and otherwise nothing.
    pub(crate) anonymous: Arc<Account>,
    /// Whoever has the cluster secret, or the certificate of a host.
    pub(crate) secret_holder: Arc<Account>,
    pub(crate) host: Arc<Account>,
    /// Whether this host has had the newest registry at some time since its start. Until then it may lack users.
    pub(crate) has_caught_up: AtomicBool,
}

impl Account {
    fn new(handle: &Handle, name: &str, user: User, rights: Rights, old: Option<&Arc<Self>>) -> Arc<Self> {
        let usage = old.map(|old| Arc::clone(&old.usage)).unwrap_or_default();
        let losses = old.map_or(0, |old| old.losses + u64::from(!rights.covers(&old.rights)));
        let (is_replaced, replacement) = Default::default();
        Arc::new(Self {
            name: name.into(),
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
        self.is_replaced.load(Relaxed)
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
    pub(crate) fn new(handle: &Handle) -> Self {
        let special = |name, rights| Account::new(handle, name, User::default(), rights, None);
        let is_open = handle.tls().is_none_or(z4_net::Tls::allows_anonymous);
        Self {
            handle: handle.clone(),
            table: RwLock::default(),
            anonymous: special("<anonymous>", if is_open { Rights::all() } else { Rights::default() }),
            secret_holder: special("<secret>", Rights::all()),
            host: special("<host>", Rights::all()),
            has_caught_up: AtomicBool::new(false),
        }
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
            let mut next = Table { version: access.version, ..Table::default() };
            for (name, user) in &access.users {
                let (old, rights) = (table.by_name.get(name.as_str()), access.rights(user));
                let account = old
                    .filter(|old| (&old.user, &old.rights) == (user, &rights))
                    .cloned()
                    .unwrap_or_else(|| Account::new(&self.handle, name, user.clone(), rights, old));
                next.by_token
                    .extend(user.all_tokens().map(|token| (token.sha256.clone(), Arc::clone(&account))));
                next.by_name.insert(Arc::clone(&account.name), account);
            }
            let is_kept =
                |old: &Arc<Account>| next.by_name.get(&old.name).is_some_and(|new| Arc::ptr_eq(old, new));
            for old in table.by_name.values().filter(|old| !is_kept(old)) {
                old.is_replaced.store(true, Relaxed);
                old.replacement.notify_waiters();
            }
            *table = Arc::new(next);
        }
        Arc::clone(&table)
    }
}
