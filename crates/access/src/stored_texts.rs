//! Describes what a command has changed, for the audit trail.
//!
//! **This file is a format.** Every replica writes these words into its rows, and replicas compare digests of them. So
//! a release that rewords one would differ from its neighbours. New rows store a code and its values instead
//! (ADR-0040). The tests of `z4-registry` compare them with those of the releases.

use std::fmt;

use crate::name_set::beginning_with;
use crate::table::{AccessTable, Quota, Role, RoleScope, User};
use crate::target::{GrantTarget, keys};
use crate::verb::{Verb, VerbSet};

type Descriptions = Vec<(&'static str, String)>;

impl AccessTable {
    /// Returns the kind and the text of each difference to `before`. No text contains a token.
    #[must_use]
    pub fn changes_since(&self, before: &Self) -> Vec<(&'static str, String)> {
        let mut found = Descriptions::new();
        if self.version == before.version {
            return found;
        }
        for (name, role) in &self.roles {
            match before.roles.get(name) {
                None => found.push(("role-created", format!("role {name} was created, and allows {role}"))),
                Some(old) if old != role => {
                    found.push(("role-changed", format!("role {name} now allows {role}")))
                }
                Some(_) => {}
            }
        }
        let gone = before.roles.keys().filter(|name| !self.roles.contains_key(*name));
        found.extend(gone.map(|name| ("role-removed", format!("role {name} was removed"))));
        for (name, user) in &self.users {
            let old = before.users.get(name);
            found.extend(old.is_none().then(|| ("user-created", format!("user {name} was created"))));
            of_user(name, old.unwrap_or(&User::default()), user, &mut found);
        }
        let gone = before.users.keys().filter(|name| !self.users.contains_key(*name));
        found.extend(gone.map(|name| ("user-removed", format!("user {name} was removed"))));
        found
    }
}

fn of_user(name: &str, old: &User, new: &User, found: &mut Descriptions) {
    for (role, scope) in new.roles.iter().filter(|(role, scope)| old.roles.get(*role) != Some(scope)) {
        found.push(("user-role-granted", format!("user {name} has the role {role}{scope}")));
    }
    for role in old.roles.keys().filter(|role| !new.roles.contains_key(*role)) {
        found.push(("user-role-revoked", format!("user {name} no longer has the role {role}")));
    }
    for token in new.tokens.iter().filter(|token| !old.tokens.contains(token)) {
        let mut text = format!("user {name} has a new token with the id {}", token.id());
        if token.sealed.is_some() {
            text += " (an access key)";
        }
        if let Some(expires_at) = token.expires_at {
            let lifetime = z4_types::DurationMs(expires_at.0.saturating_sub(token.created_at.0));
            text += &format!(", which expires in {}", lifetime.in_one_unit());
        }
        found.push(("user-token-added", text));
    }
    for token in old.tokens.iter().filter(|token| !new.tokens.contains(token)) {
        found.push(("user-token-revoked", format!("the token {} of user {name} was revoked", token.id())));
    }
    if new.password != old.password {
        found.push(("user-password-set", format!("the password of user {name} was changed")));
    }
    if new.quota != old.quota {
        found.push(("user-quota-set", format!("the quota of user {name} is {}", new.quota)));
    }
}

/// Shows nothing if there is no limit, and otherwise a text such as ` on queues mail/*`.
impl fmt::Display for RoleScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = std::iter::once("on").chain(std::iter::repeat("and"));
        self.targets.iter().zip(&mut words).try_for_each(|(target, word)| write!(f, " {word} {target}"))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grants: Vec<_> =
            self.grants.iter().map(|(target, verbs)| format!("{verbs} on {target}")).collect();
        f.write_str(&if grants.is_empty() { "nothing".into() } else { grants.join("; ") })
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [
            (self.pushes_per_second, "pushes a second"),
            (self.tasks, "tasks"),
            (self.bytes, "bytes"),
            (self.connections, "connections"),
        ];
        let set: Vec<_> = all
            .iter()
            .filter(|(limit, _)| *limit > 0)
            .map(|(limit, what)| format!("{limit} {what}"))
            .collect();
        f.write_str(&if set.is_empty() { "no limits".into() } else { set.join(", ") })
    }
}

impl fmt::Display for GrantTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queues(pattern) => write!(f, "queues {pattern}"),
            Self::Shards(pattern) => write!(f, "shards {pattern}"),
            Self::Cluster => f.write_str("the cluster"),
            Self::Keys { key, end } => match (keys(key, end), key.escape_ascii()) {
                ((from, None), _) if from.is_empty() => f.write_str("keys *"),
                (_, shown) if end.is_empty() => write!(f, "key {shown}"),
                (range, shown) if range == beginning_with(key) => write!(f, "keys {shown}*"),
                ((_, None), shown) => write!(f, "keys from {shown}"),
                (_, shown) => write!(f, "keys from {shown} up to {}", end.escape_ascii()),
            },
        }
    }
}

impl fmt::Display for VerbSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(Verb::name).collect::<Vec<_>>().join(", "))
    }
}
