//! The changes of users and roles, and why one is refused.

use std::collections::BTreeMap;

use z4_types::{ErrorKind, Millis};

use crate::rights::UserRights;
use crate::table::{
    AccessTable, BUILT_IN_ROLES, PasswordHash, Quota, Role, RoleScope, StoredToken, User, WrappedKeys,
};
use crate::target::GrantTarget;
use crate::verb::VerbSet;

/// How many tokens a user can have.
const TOKENS_MAX: usize = 2;
/// The longest name of a user or a role, in bytes. That is also the limit for the common name of a certificate.
const NAME_BYTES_MAX: usize = 64;
/// The longest pattern or key in a target, in bytes.
const TARGET_BYTES_MAX: usize = 1 << 10;
/// How many targets a role or a scope can have.
const TARGETS_MAX: usize = 256;
/// About how large the table can be, in bytes. That is several thousand users. A host that joins gets it in one
/// message.
const BYTES_MAX: usize = 1 << 20;

/// A change of the users or roles. Repeating one changes nothing more.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum AccessCommand {
    /// Adds a user.
    CreateUser { name: String, user: User },
    /// Removes a user, with all tokens.
    RemoveUser { name: String },
    /// Gives a user a role. If the user has it already, its scope is replaced.
    GrantRole { user: String, role: String, scope: RoleScope },
    /// Takes a role from a user.
    RevokeRole { user: String, role: String },
    /// Gives a user one more token.
    AddToken { user: String, token: StoredToken },
    /// Makes the token with this id invalid.
    RevokeToken { user: String, id: String },
    /// Replaces or removes a user's password.
    SetPassword { user: String, password: Option<PasswordHash> },
    /// Replaces a user's quota.
    SetQuota { user: String, quota: Quota },
    /// Adds a role.
    CreateRole { name: String, role: Role },
    /// Removes a role, also from the users who have it.
    RemoveRole { name: String },
    /// Replaces the verbs that a role allows on a target. With no verbs, the target is removed.
    SetGrant { role: String, target: GrantTarget, verbs: VerbSet },
    /// Notes when tokens were used, by [`StoredToken::number`], and forgets the uses of those that are gone.
    NoteUses { uses: BTreeMap<u64, Millis> },
    /// Adds those of the wrapped keys that are missing.
    WrapKeys { keys: WrappedKeys },
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct AccessRefusal {
    /// The name of the reason, which clients see: `INVALID`, `USER_NOT_FOUND`, `USER_EXISTS`, `ROLE_NOT_FOUND`,
    /// `ROLE_EXISTS`, `ROLE_NOT_GRANTED`, `GRANT_NOT_FOUND` or `TOKEN_NOT_FOUND`.
    pub reason: &'static str,
    /// What is wrong, and what to do.
    pub text: String,
}

impl AccessRefusal {
    /// Returns the refusal for a user who does not exist.
    #[must_use]
    pub fn no_user(name: &str) -> Self {
        Self {
            reason: "USER_NOT_FOUND",
            text: format!("there is no user {name:.64}; `z4t user list` shows the users"),
        }
    }

    /// Returns the refusal for a role that does not exist.
    #[must_use]
    pub fn no_role(name: &str) -> Self {
        Self {
            reason: "ROLE_NOT_FOUND",
            text: format!("there is no role {name:.64}; `z4t role list` shows the roles"),
        }
    }

    /// Returns what the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self.reason {
            "INVALID" => ErrorKind::Invalid,
            "USER_EXISTS" | "ROLE_EXISTS" => ErrorKind::AlreadyExists,
            _ => ErrorKind::NotFound,
        }
    }
}

impl AccessTable {
    /// Applies a command.
    ///
    /// # Errors
    /// An [`AccessRefusal`] if the command is not possible. Then it has changed nothing.
    pub fn apply(&mut self, command: &AccessCommand) -> Result<(), AccessRefusal> {
        let mut next = self.clone();
        next.run(command)?;
        if next.bytes() > BYTES_MAX.max(self.bytes()) {
            return Err(invalid("there is no room for more users and roles; remove some".into()));
        }
        next.version += u64::from(next != *self);
        *self = next;
        Ok(())
    }

    fn run(&mut self, command: &AccessCommand) -> Result<(), AccessRefusal> {
        match command {
            AccessCommand::CreateUser { name, user } => {
                check_name("user", name)?;
                user.roles.iter().try_for_each(|(role, scope)| self.check_scope(role, scope))?;
                if self.users.entry(name.clone()).or_insert_with(|| user.clone()) != user {
                    let text = format!(
                        "there is already a user {name}; to give it a new token, use `z4t user token`"
                    );
                    return Err(AccessRefusal { reason: "USER_EXISTS", text });
                }
            }
            AccessCommand::RemoveUser { name } => {
                drop(self.users.remove(name).ok_or_else(|| AccessRefusal::no_user(name))?)
            }
            AccessCommand::GrantRole { user, role, scope } => {
                self.user(user)?;
                self.check_scope(role, scope)?;
                self.user(user)?.roles.insert(role.clone(), scope.clone());
            }
            AccessCommand::RevokeRole { user, role } => {
                let text = format!(
                    "user {user:.64} does not have the role {role:.64}; `z4t user list` shows its roles"
                );
                self.user(user)?
                    .roles
                    .remove(role)
                    .ok_or(AccessRefusal { reason: "ROLE_NOT_GRANTED", text })?;
            }
            AccessCommand::AddToken { user, token } => match &mut self.user(user)?.tokens {
                tokens if tokens.contains(token) => {}
                tokens if tokens.len() < TOKENS_MAX => tokens.push(token.clone()),
                tokens => {
                    return Err(invalid(format!(
                        "user {user} has {TOKENS_MAX} tokens already; when the older one is no longer in use, run \
                         `z4t user token {user} --revoke {}`",
                        tokens[0].id()
                    )));
                }
            },
            AccessCommand::RevokeToken { user, id } => {
                let text =
                    format!("user {user:.64} has no token with this id; `z4t user list` shows the ids");
                let tokens = &mut self.user(user)?.tokens;
                let at = tokens.iter().position(|token| token.id() == *id);
                tokens.remove(at.ok_or(AccessRefusal { reason: "TOKEN_NOT_FOUND", text })?);
            }
            AccessCommand::SetPassword { user, password } => self.user(user)?.password.clone_from(password),
            AccessCommand::SetQuota { user, quota } => self.user(user)?.quota = *quota,
            AccessCommand::CreateRole { name, role } => {
                check_name("role", name)?;
                check_role(role)?;
                if self.role(name).is_some() {
                    let text =
                        format!("there is already a role {name}; `z4t role list` shows what it allows");
                    return Err(AccessRefusal { reason: "ROLE_EXISTS", text });
                }
                self.roles.insert(name.clone(), role.clone());
            }
            AccessCommand::RemoveRole { name } => {
                self.own_role(name)?;
                self.roles.remove(name);
                self.users.values_mut().for_each(|user| drop(user.roles.remove(name)));
            }
            AccessCommand::SetGrant { role, target, verbs: VerbSet(0) } => {
                let text =
                    format!("role {role:.64} does not name {target}; `z4t role list` shows what it allows");
                self.own_role(role)?
                    .grants
                    .remove(target)
                    .ok_or(AccessRefusal { reason: "GRANT_NOT_FOUND", text })?;
            }
            AccessCommand::SetGrant { role, target, verbs } => {
                let role = self.own_role(role)?;
                role.grants.insert(target.clone(), *verbs);
                check_role(role)?;
            }
            AccessCommand::NoteUses { uses } => self.note_uses(uses),
            AccessCommand::WrapKeys { keys } => {
                for (ids, key) in keys {
                    self.wrapped_keys.entry(*ids).or_insert_with(|| key.clone());
                }
            }
        }
        Ok(())
    }

    /// Keeps the later time of each token, because the notes of hosts arrive in any order.
    pub fn note_uses(&mut self, uses: &BTreeMap<u64, Millis>) {
        let latest = |number| Some((number, *self.last_used.get(&number).max(uses.get(&number))?));
        self.last_used = self.tokens().map(StoredToken::number).filter_map(latest).collect();
    }

    fn user(&mut self, name: &str) -> Result<&mut User, AccessRefusal> {
        self.users.get_mut(name).ok_or_else(|| AccessRefusal::no_user(name))
    }

    fn own_role(&mut self, name: &str) -> Result<&mut Role, AccessRefusal> {
        if BUILT_IN_ROLES.contains_key(name) {
            return Err(invalid(format!(
                "the role {name} is built in and cannot be changed; create a role of your own"
            )));
        }
        self.roles.get_mut(name).ok_or_else(|| AccessRefusal::no_role(name))
    }

    /// Checks that a role exists, and that it would allow something within `scope`.
    fn check_scope(&self, name: &str, scope: &RoleScope) -> Result<(), AccessRefusal> {
        let role = self.role(name).ok_or_else(|| AccessRefusal::no_role(name))?;
        check_targets(scope.targets.iter())?;
        if !scope.targets.is_empty() && UserRights::of(&[(role, scope)]) == UserRights::default() {
            return Err(invalid(format!(
                "the role {name} allows nothing{scope}, but only {role}; choose another role"
            )));
        }
        Ok(())
    }

    /// Returns at least the size of the encoded table.
    fn bytes(&self) -> usize {
        let of_scope = |(role, scope): (&String, &RoleScope)| {
            role.len() + 8 + scope.targets.iter().map(target_bytes).sum::<usize>()
        };
        let of_token = |token: &StoredToken| 96 + token.sealed.as_ref().map_or(0, Vec::len);
        let of_user = |user: &User| {
            64 + user.all_tokens().map(of_token).sum::<usize>()
                + user.roles.iter().map(of_scope).sum::<usize>()
        };
        let of_role = |role: &Role| 8 + role.grants.keys().map(target_bytes).sum::<usize>();
        let users = self.users.iter().map(|(name, user)| name.len() + of_user(user));
        users.chain(self.roles.iter().map(|(name, role)| name.len() + of_role(role))).sum()
    }
}

fn target_bytes(target: &GrantTarget) -> usize {
    20 + match target {
        GrantTarget::Queues(pattern) | GrantTarget::Shards(pattern) => pattern.len(),
        GrantTarget::Keys { key, end } => key.len() + end.len(),
        GrantTarget::Cluster => 0,
    }
}

/// Returns whether a user or a role can have this name. Names have only ASCII, so that none can look like another one
/// in the audit trail.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || "._-@:".contains(c);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(fits)
}

fn check_name(what: &str, name: &str) -> Result<(), AccessRefusal> {
    if !is_name(name) {
        return Err(invalid(format!(
            "the name of a {what} has 1 to {NAME_BYTES_MAX} letters, digits and . _ - @ :"
        )));
    }
    Ok(())
}

fn check_role(role: &Role) -> Result<(), AccessRefusal> {
    check_targets(role.grants.keys())?;
    match role.grants.iter().find(|(target, verbs)| verbs.0 == 0 || verbs.0 & !target.realm().verbs().0 != 0)
    {
        Some((target, _)) => {
            Err(invalid(format!("on {target}, a role can allow only {}", target.realm().verbs())))
        }
        None => Ok(()),
    }
}

fn check_targets<'a>(
    mut targets: impl ExactSizeIterator<Item = &'a GrantTarget>,
) -> Result<(), AccessRefusal> {
    if targets.len() > TARGETS_MAX {
        return Err(invalid(format!(
            "a role can name {TARGETS_MAX} targets; use wider patterns, or a second role"
        )));
    }
    targets.try_for_each(|target| match target {
        _ if target_bytes(target) > TARGET_BYTES_MAX => {
            Err(invalid("the pattern or the keys are too long".into()))
        }
        GrantTarget::Queues(pattern) | GrantTarget::Shards(pattern)
            if pattern.is_empty()
                || pattern
                    .strip_suffix('*')
                    .unwrap_or(pattern)
                    .contains(|c: char| c == '*' || c.is_control()) =>
        {
            Err(invalid(format!("{pattern:?} is not a pattern; use a name, `mail/*` or `*`")))
        }
        _ if target.names(target.realm()).is_empty() => Err(invalid(format!("there are no {target}"))),
        _ => Ok(()),
    })
}

fn invalid(text: String) -> AccessRefusal {
    AccessRefusal { reason: "INVALID", text }
}
