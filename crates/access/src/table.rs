//! The table of users and roles.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use z4_types::{Millis, hex};

use crate::rights::UserRights;
use crate::target::{GrantTarget, TargetKind};
use crate::verb::{Verb, VerbSet};

const ACCESS_KEY_PREFIX: &str = "Z4AK";

/// The roles that every cluster has. They cannot be changed. `root` is etcd's name for `admin`.
pub static BUILT_IN_ROLES: LazyLock<BTreeMap<String, Role>> = LazyLock::new(|| {
    let (queues, keys) = (|| GrantTarget::Queues("*".into()), || GrantTarget::key_prefix(&[]));
    let only = |verb| VerbSet::from_iter([verb]);
    let everything =
        || Vec::from([queues(), keys(), GrantTarget::Cluster].map(|all| (all.clone(), all.realm().verbs())));
    let roles = [
        ("admin", everything()),
        ("root", everything()),
        ("viewer", vec![(queues(), only(Verb::Read)), (GrantTarget::Cluster, only(Verb::Monitor))]),
        ("producer", vec![(queues(), only(Verb::Push))]),
        ("consumer", vec![(queues(), only(Verb::Consume))]),
        ("key-reader", vec![(keys(), only(Verb::Read))]),
        ("key-writer", vec![(keys(), TargetKind::Keys.verbs())]),
    ];
    roles
        .into_iter()
        .map(|(name, grants)| (name.into(), Role { grants: grants.into_iter().collect() }))
        .collect()
});

/// The users and roles of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessTable {
    /// Grows with every change. 0 if there has been none.
    pub version: u64,
    /// The users by name. Invariant: all their roles exist.
    pub users: BTreeMap<String, User>,
    /// The roles that operators have made, by name. Invariant: none has the name of a built-in one.
    pub roles: BTreeMap<String, Role>,
    /// When tokens were last used, by [`StoredToken::number`]. Empty before cluster version 2.
    pub last_used: BTreeMap<u64, Millis>,
    /// The keys that have sealed secrets. Empty before cluster version 2.
    pub wrapped_keys: WrappedKeys,
}

/// Keys that are encrypted with other keys, by the id of the inner one and that of the outer one (ADR-0065).
pub type WrappedKeys = BTreeMap<(u64, u64), Vec<u8>>;

/// Somebody who can log in: with a token, with a password, or with a certificate that has the user's name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// The user's roles by name, and what each is limited to.
    pub roles: BTreeMap<String, RoleScope>,
    /// The tokens, oldest first. There can be two, so that one can be replaced without a pause.
    pub tokens: Vec<StoredToken>,
    /// A password that was chosen through etcd's API.
    pub password: Option<PasswordHash>,
    /// How much of the cluster the user may use.
    pub quota: Quota,
}

/// What a role allows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Role {
    /// The verbs that are allowed on each target.
    pub grants: BTreeMap<GrantTarget, VerbSet>,
}

/// What a role is limited to for one user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleScope {
    /// The role allows nothing outside of these. If there are none, it is not limited.
    pub targets: BTreeSet<GrantTarget>,
}

/// What is stored of a token. It is not enough to log in. `Debug` shows only the id.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredToken {
    /// SHA-256(SHA-256(token)). MySQL's `caching_sha2_password` needs this form.
    pub sha256: Vec<u8>,
    /// SHA-1(SHA-1(token)), for `mysql_native_password`.
    pub sha1: Vec<u8>,
    /// When the token was made.
    pub created_at: Millis,
    /// From when on the token is refused. `None` if it never expires, and always before cluster version 2.
    pub expires_at: Option<Millis>,
    /// The token itself, sealed, if it is an *access key*: one that can also sign requests.
    pub sealed: Option<Vec<u8>>,
}

/// A password, as a way to compute a token: PBKDF2-HMAC-SHA256 of the password gives the token's 256 bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordHash {
    /// The salt of PBKDF2.
    pub salt: Vec<u8>,
    /// The iterations of PBKDF2.
    pub iterations: u32,
    /// The token that the right password gives.
    pub token: StoredToken,
}

/// How much of the cluster a user may use. Zero stands for no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quota {
    /// How many tasks the user may push in a second, through all hosts together.
    pub pushes_per_second: u64,
    /// Pushes are refused if the queues to which the user may push would have more stored tasks than this.
    pub tasks: u64,
    /// How many bytes the user's queues and keys may store (ADR-0050).
    pub bytes: u64,
    /// How many connections the user may have to each host.
    pub connections: u64,
}

impl AccessTable {
    /// Returns a role, built in or not.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).or_else(|| BUILT_IN_ROLES.get(name))
    }

    /// Returns the tokens of all users.
    pub fn tokens(&self) -> impl Iterator<Item = &StoredToken> {
        self.users.values().flat_map(User::all_tokens)
    }

    /// Returns what `user` may do.
    #[must_use]
    pub fn rights(&self, user: &User) -> UserRights {
        UserRights::of(
            &user
                .roles
                .iter()
                .filter_map(|(name, scope)| Some((self.role(name)?, scope)))
                .collect::<Vec<_>>(),
        )
    }
}

impl User {
    /// Returns all tokens with which the user can log in, including that of the password.
    pub fn all_tokens(&self) -> impl Iterator<Item = &StoredToken> {
        self.tokens.iter().chain(self.password.iter().map(|password| &password.token))
    }
}

impl StoredToken {
    /// Returns eight hexadecimal digits that tell the token from the user's other one. They are not secret.
    #[must_use]
    pub fn id(&self) -> String {
        hex(self.sha256.get(..4).unwrap_or_default())
    }

    /// Returns the name by which a signed request refers to the token. It begins like [`StoredToken::id`] after `Z4AK`.
    #[must_use]
    pub fn access_key_id(&self) -> String {
        format!("{ACCESS_KEY_PREFIX}{:016X}", self.number())
    }

    /// Returns the [`StoredToken::number`] in the id of an access key.
    #[must_use]
    pub fn number_in(access_key_id: &str) -> Option<u64> {
        u64::from_str_radix(access_key_id.strip_prefix(ACCESS_KEY_PREFIX)?, 16).ok()
    }

    /// Returns a number that tells the token from those of all users. It is not secret.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.sha256.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }
}

impl fmt::Debug for StoredToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoredToken({})", self.id())
    }
}
