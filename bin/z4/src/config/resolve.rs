//! Finds out which value each setting has, and where it comes from.

use std::collections::BTreeMap;

use super::error::Error;
use super::keys::{KEYS, Key, key};
use super::value::{RawValue, Value, parse};

const PREFIX: &str = "Z4_";
/// For a misspelled setting, a similar name is suggested if at most one in this many letters is wrong.
const TYPO_PART: usize = 3;

/// Other variables that begin with `Z4_` and belong to other programs, or to tests.
const FOREIGN_VARIABLES: &[&str] = &[
    "Z4_TARGET",
    "Z4_URL",
    "Z4_TOKEN",
    "Z4_TOKEN_FILE",
    "Z4_CA_FILE",
    "Z4_SECRET_FILE",
    "Z4_CERT_FILE",
    "Z4_KEY_FILE",
    "Z4_CONTEXT",
    "Z4_CONTEXTS_FILE",
    "Z4_BINARY",
    "Z4_FAILPOINTS",
    "Z4_HTTP",
    "Z4_TOOLS",
    "Z4_RANDOM_INPUT",
    "Z4_RANDOM_SECONDS",
    "Z4_RANDOM_SEED",
    // What `z4t consume --exec` gives its commands. `Z4_TASK_SHARDS` is ours, so the prefix is not enough.
    "Z4_TASK_ID",
    "Z4_TASK_QUEUE",
    "Z4_TASK_TYPE",
    "Z4_TASK_TOKEN",
    "Z4_TASK_DELIVERIES",
    "Z4_TASK_FAILURES",
    "Z4_TASK_LAST_ATTEMPT",
    "Z4_TASK_PRIORITY",
    "Z4_TASK_DELIVER_AT",
    "Z4_TASK_CREATED_AT",
    "Z4_TASK_KEY",
    "Z4_TASK_GROUP",
    "Z4_TASK_METADATA",
];

/// How the variables with the labels of a task begin.
const FOREIGN_PREFIX: &str = "Z4_TASK_META_";

/// Where the value of a setting comes from, such as a flag or the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Flag(String),
    Environment(String),
    File { path: String, key: String },
    Default,
}

/// All settings that have a value, by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResolvedSettings(pub(crate) BTreeMap<&'static str, (Value, Source)>);

/// Combines flags, environment and file. Returns the value of each setting, and where it comes from. `environment`
/// may contain all variables; only those with `Z4_` are used.
///
/// # Errors
/// The first mistake.
pub(crate) fn resolve(
    flags: &BTreeMap<String, String>,
    environment: &BTreeMap<String, String>,
    file: Option<(&str, &BTreeMap<String, RawValue>)>,
) -> Result<ResolvedSettings, Error> {
    let environment = &without_service_links(environment);
    refuse_unknown(environment, file)?;
    let mut resolved = BTreeMap::new();
    for key in KEYS {
        let Some((raw, source)) = find(key, flags, environment, file) else { continue };
        match parse(key.kind, &raw) {
            Ok(value) => resolved.insert(key.name, (value, source)),
            Err(problem) => return Err(Error::Value { source, problem }),
        };
    }
    Ok(ResolvedSettings(resolved))
}

fn find(
    key: &Key,
    flags: &BTreeMap<String, String>,
    environment: &BTreeMap<String, String>,
    file: Option<(&str, &BTreeMap<String, RawValue>)>,
) -> Option<(RawValue, Source)> {
    if let Some(text) = flags.get(key.name) {
        return Some((RawValue::Text(text.clone()), Source::Flag(key.flag())));
    }
    let variable = key.variable();
    if let Some(text) = environment.get(&variable).filter(|text| !text.is_empty()) {
        return Some((RawValue::Text(text.clone()), Source::Environment(variable)));
    }
    if let Some((path, table)) = file
        && let Some(raw) = table.get(key.name)
    {
        return Some((raw.clone(), Source::File { path: path.into(), key: key.name.into() }));
    }
    (key.default)().map(|text| (RawValue::Text(text), Source::Default))
}

fn refuse_unknown(
    environment: &BTreeMap<String, String>,
    file: Option<(&str, &BTreeMap<String, RawValue>)>,
) -> Result<(), Error> {
    for name in environment.keys().filter(|name| name.starts_with(PREFIX)) {
        if name == "Z4_SQL_USERS" {
            let what = "Z4_SQL_USERS no longer exists: set a cluster secret, and create users with `z4t user create`";
            return Err(Error::Together(what.into()));
        }
        let known = KEYS.iter().any(|key| key.variable() == *name);
        let is_foreign = FOREIGN_VARIABLES.contains(&name.as_str()) || name.starts_with(FOREIGN_PREFIX);
        if !known && !is_foreign {
            let suggestion = nearest(name, KEYS.iter().map(Key::variable));
            return Err(Error::Unknown { what: format!("environment variable {name}"), suggestion });
        }
    }
    if let Some((path, table)) = file
        && let Some(name) = table.keys().find(|name| key(name).is_none())
    {
        let plain = name.to_ascii_lowercase().replace('-', "_");
        let plain = plain.strip_prefix("z4_").unwrap_or(&plain);
        let suggestion = nearest(plain, KEYS.iter().map(|key| key.name.to_owned()));
        return Err(Error::Unknown { what: format!("{path}: {name}"), suggestion });
    }
    Ok(())
}

/// Drops the variables that Kubernetes sets in every pod for each Service. For one named `z4-peer`, they include
/// `Z4_PEER_PORT`.
fn without_service_links(environment: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut own = environment.clone();
    for service in environment.keys().filter_map(|name| name.strip_suffix("_SERVICE_HOST")) {
        own.retain(|name, value| match name.strip_prefix(service) {
            // A number is the pod's own setting.
            Some("_PORT") => !value.contains("://"),
            // Here we cannot tell who has set it.
            Some("_SERVICE_PORT") => service == "Z4",
            Some(rest) => {
                !["_SERVICE_HOST", "_SERVICE_PORT_", "_PORT_"].iter().any(|link| rest.starts_with(link))
            }
            None => true,
        });
    }
    own
}

/// Returns the name that is most similar to `typo`, if one is similar enough.
pub(crate) fn nearest(typo: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let close = names.map(|name| (z4_types::edit_distance(typo, &name), name));
    let (distance, name) = close.min_by_key(|(distance, _)| *distance)?;
    (distance <= typo.len().div_ceil(TYPO_PART)).then_some(name)
}

impl ResolvedSettings {
    /// Returns whether the setting has its default value.
    pub(crate) fn is_default(&self, name: &str) -> bool {
        self.0.get(name).is_none_or(|(_, source)| *source == Source::Default)
    }

    /// Returns the settings with their sources, as JSON.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        let rows = self.0.iter().map(|(name, (value, source))| {
            let row = serde_json::json!({ "value": value.to_json(), "source": source.to_string() });
            ((*name).to_owned(), row)
        });
        serde_json::Value::Object(rows.collect())
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Flag(flag) => write!(f, "flag {flag}"),
            Self::Environment(variable) => write!(f, "environment variable {variable}"),
            Self::File { path, key } => write!(f, "{path}: {key}"),
            Self::Default => f.write_str("default"),
        }
    }
}
