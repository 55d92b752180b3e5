//! The settings for single sign-on.

use std::path::PathBuf;

use z4_oidc::{ClaimMapping, Config};

use super::{Error, Reader};

/// Returns the settings, or `None` if there is no issuer.
pub(super) fn config(read: &Reader<'_>) -> Result<Option<Config>, Error> {
    let path = |name| read.optional(name).map(PathBuf::from);
    let config = Config {
        issuer: read.optional("oidc_issuer"),
        mapping: ClaimMapping {
            name_claim: read.text("oidc_name_claim")?,
            roles_claim: read.optional("oidc_roles_claim"),
            role_map: read
                .optional("oidc_role_map")
                .map(|text| role_map(&text))
                .transpose()?
                .unwrap_or_default(),
        },
        client_id: read.optional("oidc_client_id"),
        client_secret_file: path("oidc_client_secret_file"),
        scopes: read.text("oidc_scopes")?.replace(',', " ").split_whitespace().map(Into::into).collect(),
        kubernetes_issuer: read.optional("oidc_kubernetes_issuer"),
        kubernetes_account_dir: read.text("oidc_kubernetes_account_dir")?.into(),
        audience: read.text("oidc_audience")?,
        ca_file: path("oidc_ca_file"),
        data_dir: read.text("db_data_dir")?.into(),
    };

    if config.client_id.is_some() && config.issuer.is_none() {
        return Err(Error::Together(
            "Z4_OIDC_CLIENT_ID is set without an issuer; set Z4_OIDC_ISSUER too".into(),
        ));
    }
    let has_issuer = config.issuer.is_some() || config.kubernetes_issuer.is_some();
    Ok(has_issuer.then_some(config))
}

fn role_map(text: &str) -> Result<Vec<(String, String)>, Error> {
    let pair = |entry: &str| match entry.rsplit_once('=').map(|(value, role)| (value.trim(), role.trim())) {
        None | Some(("", _) | (_, "")) => Err(Error::Together(format!(
            "Z4_OIDC_ROLE_MAP has the entry {entry:?}; write it like sre=admin,staff=viewer"
        ))),
        Some((value, role)) => Ok((value.to_owned(), role.to_owned())),
    };
    text.split(',').map(pair).collect()
}
