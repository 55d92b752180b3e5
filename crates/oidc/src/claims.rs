//! Turns the claims of a valid JWT into the name of a user, and roles.

use std::collections::BTreeSet;

use ring::digest::{SHA256, digest};
use serde_json::Value;
use z4_access::is_name;
use z4_service::SsoIdentity;
use z4_types::hex;

/// How Kubernetes begins the subject of a service account. It would take a third of the longest name.
const SERVICE_ACCOUNT: &str = "system:serviceaccount:";
/// Stands before the hash in a name that had to be changed. No other name has it, so none can be made to equal one.
const CHANGED: &str = "::";
/// How many characters such a name keeps. With 128 bits of the hash, that is the longest name of a user.
const KEPT_CHARS: usize = 30;

/// How claims give a name and roles.
#[derive(Debug, Clone)]
pub struct ClaimMapping {
    /// The claim with the name, such as `sub` or `email`.
    pub name_claim: String,
    /// The claim with one text or a list of them, such as `groups` or `realm_access.roles`.
    pub roles_claim: Option<String>,
    /// Which value of that claim gives which role. If this is empty, the values are the names of roles.
    pub role_map: Vec<(String, String)>,
}

impl ClaimMapping {
    /// Returns who the claims are about, or why they name nobody.
    pub(crate) fn identity(&self, prefix: &str, claims: &Value) -> Result<SsoIdentity, String> {
        let name = claim(claims, &self.name_claim).as_str().filter(|name| !name.is_empty());
        let name =
            name.ok_or_else(|| format!("it has no claim `{}`; check Z4_OIDC_NAME_CLAIM", self.name_claim))?;

        // Some issuers let people enter any address. Those that manage all addresses leave the claim out.
        let verified = &claims["email_verified"];
        let is_trusted_address = verified.is_null() || verified == true || verified == "true";
        if self.name_claim == "email" && !is_trusted_address {
            return Err("its email address is not verified; confirm the address at the issuer".into());
        }

        Ok(SsoIdentity { name: user_name(prefix, name), roles: self.roles(claims) })
    }

    fn roles(&self, claims: &Value) -> BTreeSet<String> {
        let values: Vec<&str> = match self.roles_claim.as_ref().map(|name| claim(claims, name)) {
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(value)) => vec![value],
            _ => Vec::new(),
        };
        if self.role_map.is_empty() {
            return values.into_iter().filter(|role| is_name(role)).map(Into::into).collect();
        }

        let matching = self.role_map.iter().filter(|(value, _)| values.contains(&value.as_str()));
        matching.map(|(_, role)| role.clone()).collect()
    }
}

/// Returns a claim, or null. Dots lead into objects, unless a claim has this whole name, as those that are URLs do.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |object, field| &object[field]))
}

/// Returns a name that a user in the table can have too. Different claims give different names.
fn user_name(prefix: &str, claimed: &str) -> String {
    let service_account =
        claimed.strip_prefix(SERVICE_ACCOUNT).filter(|_| prefix == crate::issuers::KUBERNETES);
    let name = format!("{prefix}:{}", service_account.unwrap_or(claimed));
    if is_name(&name) && !name.contains(CHANGED) {
        return name;
    }

    let readable = |c: char| if is_name(c.encode_utf8(&mut [0; 4])) { c } else { '_' };
    let kept: String = name.chars().take(KEPT_CHARS).map(readable).collect();
    format!("{kept}{CHANGED}{}", hex(&digest(&SHA256, name.as_bytes()).as_ref()[..16]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn mapping(name_claim: &str, roles_claim: &str) -> ClaimMapping {
        ClaimMapping {
            name_claim: name_claim.into(),
            roles_claim: Some(roles_claim.into()),
            role_map: Vec::new(),
        }
    }

    #[test]
    fn every_subject_gets_a_valid_name_of_its_own() {
        assert_eq!(user_name("oidc", "ann@example.com"), "oidc:ann@example.com");
        assert_eq!(user_name("k8s", "system:serviceaccount:shop:mailer"), "k8s:shop:mailer");

        let changed = user_name("oidc", "a|b");
        let imitation = &changed["oidc:".len()..];
        let subjects =
            ["a|b", "a+b", "a_b", "system:serviceaccount:a_b", imitation, "\u{430}\n", &"x".repeat(300)];
        let names = BTreeSet::from(subjects.map(|subject| user_name("oidc", subject)));
        assert_eq!(names.len(), subjects.len());
        assert!(names.iter().all(|name| is_name(name)), "{names:?}");
    }

    #[test]
    fn roles_come_from_a_list_a_text_or_an_inner_claim() {
        let claims =
            json!({ "groups": ["a", 1, "b"], "https://x.test/role": "c", "realm": { "roles": ["d"] } });
        let roles = |claim| Vec::from_iter(mapping("sub", claim).roles(&claims)).join(",");
        assert_eq!(
            ["groups", "https://x.test/role", "realm.roles", "groups.x"].map(roles),
            ["a,b", "c", "d", ""]
        );
    }

    #[test]
    fn with_a_map_a_group_named_admin_gives_nothing() {
        let mapped =
            ClaimMapping { role_map: vec![("staff".into(), "viewer".into())], ..mapping("sub", "groups") };
        assert_eq!(mapped.roles(&json!({ "groups": ["admin", "staff"] })), ["viewer".to_owned()].into());
    }

    #[test]
    fn an_unverified_address_names_nobody() {
        let is_named = |verified| {
            let claims = json!({ "email": "ann@example.com", "email_verified": verified });
            mapping("email", "roles").identity("oidc", &claims).is_ok()
        };
        assert_eq!([json!(true), json!(false), json!("false")].map(is_named), [true, false, false]);
    }
}
