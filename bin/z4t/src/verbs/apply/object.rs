//! The names of the objects that a file describes, and their canonical text.
//!
//! An object has exactly one spelling as [`Fields`]. An export writes it, and the diff compares it.

use std::fmt;

use serde_json::{Value, json};

/// The keys of an object in TOML syntax, each with its value. Defaults and secrets are left out.
pub(super) type Fields = Vec<(String, Value)>;

/// The kinds of objects, in the order in which an export lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Policy,
    Queue,
    Schedule,
    Role,
}

/// Names an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectId {
    pub(super) kind: Kind,
    /// The queue of a schedule. Empty for other kinds.
    pub(super) queue: String,
    /// The name, or the pattern of a policy.
    pub(super) name: String,
}

/// The value of `--queues`. Without it, a command covers all queues and the roles.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a>(pub(super) Option<&'a str>);

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Policy, Self::Queue, Self::Schedule, Self::Role];

    /// Returns the name of the kind's sections, as in `[[queue]]`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Queue => "queue",
            Self::Schedule => "schedule",
            Self::Role => "role",
        }
    }

    /// Returns the key that names an object of this kind.
    pub(super) fn name_key(self) -> &'static str {
        if self == Self::Policy { "pattern" } else { "name" }
    }
}

impl ObjectId {
    /// Names a policy, a queue or a role.
    pub(super) fn new(kind: Kind, name: &str) -> Self {
        Self { kind, queue: String::new(), name: name.to_owned() }
    }

    /// Returns the queue or the pattern that the object belongs to. A role has none.
    pub(super) fn queues(&self) -> Option<&str> {
        match self.kind {
            Kind::Policy | Kind::Queue => Some(&self.name),
            Kind::Schedule => Some(&self.queue),
            Kind::Role => None,
        }
    }

    pub(super) fn json(&self) -> Value {
        let mut json = json!({ "kind": self.kind.name(), "name": self.name });
        if self.kind == Kind::Schedule {
            json["queue"] = json!(self.queue);
        }
        json
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.name(), self.name)?;
        if self.kind == Kind::Schedule { write!(f, " of {}", self.queue) } else { Ok(()) }
    }
}

impl Scope<'_> {
    pub(super) fn pattern(&self) -> &str {
        self.0.unwrap_or("*")
    }

    pub(super) fn contains(self, id: &ObjectId) -> bool {
        id.queues().map_or(self.0.is_none(), |name| covers(self.pattern(), name))
    }
}

/// Returns whether `pattern` matches a queue, or every queue that another pattern matches.
pub(super) fn covers(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
}

/// Returns an object as a section of a file.
pub(super) fn section(id: &ObjectId, fields: &Fields) -> String {
    let mut lines = vec![format!("[[{}]]", id.kind.name())];
    if id.kind == Kind::Schedule {
        lines.push(format!("queue = {}", toml_text(&json!(id.queue))));
    }
    lines.push(format!("{} = {}", id.kind.name_key(), toml_text(&json!(id.name))));
    lines.extend(fields.iter().map(|(key, value)| format!("{key} = {}", toml_text(value))));
    lines.join("\n")
}

/// Returns the key of an entry in a table, such as `label.team` or `queues."shop/*"`.
pub(super) fn dotted_key(table: &str, name: &str) -> String {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    format!("{table}.{}", if is_bare { name.to_owned() } else { toml_text(&json!(name)) })
}

/// Returns a value in TOML syntax, on one line and without control characters.
pub(super) fn toml_text(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(toml_text)).join(", ")),
        // TOML's integers are signed.
        Value::Number(number) if !number.is_i64() => format!("\"{number}\""),
        // JSON's escapes are valid in TOML, but JSON leaves some control characters as they are.
        value => {
            let escape = |c: char| if c.is_control() { format!("\\u{:04x}", c as u32) } else { c.into() };
            value.to_string().chars().map(escape).collect()
        }
    }
}
