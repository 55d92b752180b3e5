//! Describes what a command has changed, for the audit trail.

use crate::table::{Access, User};

type Descriptions = Vec<(&'static str, String)>;

impl Access {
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
        found.push(("user-token-added", format!("user {name} has a new token with the id {}", token.id())));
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
