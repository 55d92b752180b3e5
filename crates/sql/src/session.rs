//! What a connection remembers between statements: its database and its variables.
//!
//! Drivers read and set dozens of variables when they connect. Most make no difference to a server that only reads, so
//! we just remember them. A setting that would change answers is either obeyed or refused.

use std::collections::BTreeMap;

use crate::error::{Error, Result, refuse};
use crate::functions::{Cell, borrow};
use crate::value::Type;
use crate::zone::is_utc;

/// The version that we announce. Clients choose their statements by it.
pub const SERVER_VERSION: &str = "8.0.36-z4";

pub(crate) const Z4: &str = "z4";
pub(crate) const INFORMATION_SCHEMA: &str = "information_schema";

/// How many variables a session may set, and how large each may be with its name.
const VARIABLES_MAX: usize = 128;
const VARIABLE_BYTES_MAX: usize = 1024;

/// Variables that a session may change, with their defaults. Those that are ON or OFF read as 1 or 0.
const SETTABLE: &str = "autocommit=ON character_set_client=utf8mb4 character_set_connection=utf8mb4 \
    character_set_results=utf8mb4 collation_connection=utf8mb4_bin foreign_key_checks=ON \
    group_concat_max_len=8388608 information_schema_stats_expiry=0 innodb_lock_wait_timeout=50 \
    interactive_timeout=28800 lock_wait_timeout=31536000 max_execution_time=0 max_join_size=9223372036854775807 \
    net_read_timeout=30 net_write_timeout=60 profiling=OFF session_track_schema=OFF session_track_state_change=OFF \
    session_track_system_variables= sql_auto_is_null=OFF sql_big_selects=ON sql_mode=STRICT_TRANS_TABLES \
    sql_notes=ON sql_quote_show_create=ON sql_safe_updates=OFF sql_select_limit=9223372036854775807 \
    sql_warnings=OFF time_zone=+00:00 transaction_isolation=READ-COMMITTED transaction_read_only=OFF \
    tx_isolation=READ-COMMITTED tx_read_only=OFF unique_checks=ON wait_timeout=28800 z4_stale=OFF";

/// Variables that a session cannot change.
const FIXED: &str = "auto_increment_increment=1 auto_increment_offset=1 character_set_database=utf8mb4 \
    character_set_filesystem=binary character_set_server=utf8mb4 character_set_system=utf8mb4 \
    collation_database=utf8mb4_bin collation_server=utf8mb4_bin default_storage_engine=z4 default_week_format=0 \
    div_precision_increment=4 error_count=0 gtid_mode=OFF have_ssl=NO hostname= init_connect= lc_time_names=en_US \
    license=MIT/Apache-2.0 log_bin=OFF lower_case_table_names=2 max_allowed_packet=16777216 net_buffer_length=16384 \
    max_connections=2000 performance_schema=OFF protocol_version=10 query_cache_size=0 query_cache_type=OFF \
    read_only=ON server_id=1 socket= system_time_zone=UTC version= version_comment=z4 version_compile_os=Linux \
    warning_count=0 z4_freshness=";

/// The parts of `sql_mode` that we obey, or that do not change what a query returns.
const MODES: &str = "ANSI_QUOTES ERROR_FOR_DIVISION_BY_ZERO IGNORE_SPACE NO_AUTO_CREATE_USER NO_AUTO_VALUE_ON_ZERO \
    NO_ENGINE_SUBSTITUTION NO_UNSIGNED_SUBTRACTION NO_ZERO_DATE NO_ZERO_IN_DATE ONLY_FULL_GROUP_BY PIPES_AS_CONCAT \
    STRICT_ALL_TABLES STRICT_TRANS_TABLES TRADITIONAL";

/// The state of one connection.
#[derive(Debug, Clone)]
pub struct Session {
    connection: u64,
    user: String,
    host_name: String,
    database: &'static str,
    freshness: String,
    pub(crate) in_transaction: bool,
    /// The system variables that were set.
    settings: BTreeMap<&'static str, String>,
    /// The variables like `@name`.
    variables: BTreeMap<String, (Cell, Type)>,
}

impl Session {
    /// Creates a session in the database `z4`. `host_name` names the server.
    pub fn new(connection: u64, user: &str, host_name: &str) -> Self {
        Self {
            connection,
            user: user.to_owned(),
            host_name: host_name.to_owned(),
            database: Z4,
            freshness: String::new(),
            in_transaction: false,
            settings: BTreeMap::new(),
            variables: BTreeMap::new(),
        }
    }

    /// Forgets all variables. The user and the database stay.
    pub fn reset(&mut self) {
        *self = Self { database: self.database, ..Self::new(self.connection, &self.user, &self.host_name) };
    }

    /// Changes the current database.
    ///
    /// # Errors
    /// 1049 if there is no such database.
    pub fn use_database(&mut self, name: &str) -> Result<()> {
        self.database = database(name)?;
        Ok(())
    }

    /// Returns the current database.
    pub fn database(&self) -> &'static str {
        self.database
    }

    /// Returns the name with which the client logged in.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns true after `SET z4_stale = 1`.
    pub fn stale(&self) -> bool {
        self.settings.get("z4_stale").is_some_and(|value| value == "ON")
    }

    /// Returns false after `SET autocommit = 0`.
    pub fn autocommit(&self) -> bool {
        self.settings.get("autocommit").is_none_or(|value| value == "ON")
    }

    /// Returns true between BEGIN and COMMIT or ROLLBACK. That changes no answer, but drivers check it.
    pub fn in_transaction(&self) -> bool {
        self.in_transaction
    }

    /// Returns the limit of `SET max_execution_time`.
    pub fn time_limit_ms(&self) -> Option<u64> {
        self.settings.get("max_execution_time")?.parse().ok().filter(|limit| *limit > 0)
    }

    /// Sets what `@@z4_freshness` returns.
    pub fn set_freshness(&mut self, text: String) {
        self.freshness = text;
    }

    pub(crate) fn connection(&self) -> u64 {
        self.connection
    }

    pub(crate) fn select_limit(&self) -> Option<u64> {
        self.settings.get("sql_select_limit")?.parse().ok()
    }

    pub(crate) fn has_mode(&self, mode: &str) -> bool {
        self.settings.get("sql_mode").is_some_and(|modes| modes.contains(mode))
    }

    /// Returns the names and values of all system variables.
    pub(crate) fn system_variables(&self, global: bool) -> impl Iterator<Item = (&'static str, &str)> {
        defaults(SETTABLE).chain(defaults(FIXED)).map(move |(name, default)| match name {
            "version" => (name, SERVER_VERSION),
            "hostname" => (name, &*self.host_name),
            "z4_freshness" => (name, &*self.freshness),
            _ => (name, self.settings.get(name).filter(|_| !global).map_or(default, String::as_str)),
        })
    }

    /// Returns the value of `@name`, `@@name` or `@@scope.name`.
    pub(crate) fn variable(&self, name: &str) -> Result<(Cell, Type)> {
        let name = name.to_lowercase();
        if name == "@" {
            return refuse("the name of a variable in quotes");
        }
        let Some(name) = name.strip_prefix("@@") else {
            return Ok(self.variables.get(&name).cloned().unwrap_or((Cell::Null, Type::Null)));
        };
        let (scope, name) = name.split_once('.').unwrap_or(("", name));
        let (_, text) = self
            .system_variables(scope == "global")
            .find(|known| known.0 == name)
            .ok_or_else(|| unknown(name))?;
        let number = match text {
            "ON" => Some(1),
            "OFF" => Some(0),
            _ => text.parse().ok(),
        };
        Ok(number
            .map_or((Cell::Text(text.to_owned()), Type::Text), |number| (Cell::Integer(number), Type::Int)))
    }

    pub(crate) fn set_user_variable(&mut self, name: &str, value: Cell, ty: Type) -> Result<()> {
        let bytes = name.len() + borrow(&value).as_bytes().map_or(0, <[u8]>::len);
        if bytes > VARIABLE_BYTES_MAX
            || self.variables.len() == VARIABLES_MAX && !self.variables.contains_key(name)
        {
            return Err(too_much());
        }
        self.variables.insert(name.to_owned(), (value, ty));
        Ok(())
    }

    /// Sets a system variable. `None` stands for DEFAULT.
    pub(crate) fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        if defaults(FIXED).any(|known| known.0 == name) {
            return Err(Error::new(1238, "HY000", format!("Variable '{name}' is a read only variable")));
        }
        let (name, default) =
            defaults(SETTABLE).find(|known| known.0 == name).ok_or_else(|| unknown(name))?;
        let value = value.unwrap_or(default);
        let wrong =
            || Error::new(1231, "42000", format!("Variable '{name}' can't be set to the value of '{value}'"));
        let upper = value.to_uppercase();
        let value = match (name, default, upper.as_str()) {
            _ if value.len() > VARIABLE_BYTES_MAX => return Err(too_much()),
            (_, "ON" | "OFF", "1" | "ON" | "TRUE") => "ON".to_owned(),
            (_, "ON" | "OFF", "0" | "OFF" | "FALSE") => "OFF".to_owned(),
            (_, "ON" | "OFF", _) => return Err(wrong()),
            ("character_set_results", _, "NULL" | "BINARY") => default.to_owned(),
            (_, "utf8mb4", _) if !is_utf8(value) => {
                return refuse(format!("the character set {value}: use utf8mb4"));
            }
            // Drivers always ask for some collation. The variable goes on telling which one holds.
            ("collation_connection", ..) => default.to_owned(),
            // The columns would stay in UTC, so `deliver_at < NOW()` would be wrong by some hours.
            ("time_zone", ..) if !is_utc(value) => {
                return refuse(format!("the time zone '{value}': times are in UTC, use CONVERT_TZ()"));
            }
            ("sql_mode", ..) => modes(&upper)?,
            _ if default.parse::<u64>().is_ok() => {
                value.parse::<u64>().map_err(|_| wrong())?.min(i64::MAX as u64).to_string()
            }
            _ => value.to_owned(),
        };
        self.settings.insert(name, value);
        Ok(())
    }
}

/// Returns the name of a database as we spell it.
pub(crate) fn database(name: &str) -> Result<&'static str> {
    let found = [Z4, INFORMATION_SCHEMA].into_iter().find(|known| known.eq_ignore_ascii_case(name));
    found.ok_or_else(|| Error::new(1049, "42000", format!("Unknown database '{name}': use z4")))
}

pub(crate) fn is_utf8(charset: &str) -> bool {
    ["utf8mb4", "utf8mb3", "utf8"].iter().any(|known| known.eq_ignore_ascii_case(charset))
}

fn defaults(list: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    list.split(' ').filter_map(|pair| pair.split_once('='))
}

fn modes(wanted: &str) -> Result<String> {
    let wanted: Vec<_> = wanted.split(',').filter(|mode| !mode.is_empty()).collect();
    match wanted.iter().find(|mode| !MODES.split(' ').any(|known| known == **mode)) {
        Some(mode) => refuse(format!("the sql_mode {mode}")),
        None => Ok(MODES.split(' ').filter(|mode| wanted.contains(mode)).collect::<Vec<_>>().join(",")),
    }
}

fn unknown(name: &str) -> Error {
    Error::new(1193, "HY000", format!("Unknown system variable '{name}'"))
}

fn too_much() -> Error {
    Error::limit(format!("a session may have {VARIABLES_MAX} variables of {VARIABLE_BYTES_MAX} bytes each"))
}
