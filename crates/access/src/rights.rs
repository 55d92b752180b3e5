//! Everything that one user may do, in a form that is quick to ask.

use std::collections::BTreeMap;
use std::fmt;

use z4_types::cut;

use crate::name_set::NameSet;
use crate::table::{Role, RoleScope};
use crate::target::{GrantTarget, TargetKind, keys};
use crate::verb::Verb;

/// What a call is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A queue, with its tasks, schedules and events.
    Queue(&'a str),
    /// All queues that match a pattern.
    Queues(&'a str),
    /// A range of keys: the fields of [`GrantTarget::Keys`].
    Keys(&'a [u8], &'a [u8]),
    /// A shard, by its name.
    Shard(&'a str),
    /// The cluster.
    Cluster,
    /// Anything of this kind. It is for lists, which must then leave out what the caller may not see.
    Any(TargetKind),
}

/// Everything that a user may do: for each verb and kind of target, a set of names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserRights(BTreeMap<(TargetKind, Verb), NameSet>);

impl Resource<'_> {
    /// All keys.
    pub const ALL_KEYS: Self = Self::Keys(&[0], &[0]);

    /// Returns the kind of the resource.
    #[must_use]
    pub fn realm(self) -> TargetKind {
        match self {
            Self::Queue(_) | Self::Queues(_) => TargetKind::Queues,
            Self::Keys(..) => TargetKind::Keys,
            Self::Shard(_) => TargetKind::Shards,
            Self::Cluster => TargetKind::Cluster,
            Self::Any(realm) => realm,
        }
    }
}

impl UserRights {
    /// Returns the rights to do everything.
    #[must_use]
    pub fn all() -> Self {
        Self(every_use().map(|each| (each, NameSet::all())).collect())
    }

    /// Returns what these roles allow together, each within its scope.
    pub(crate) fn of(roles: &[(&Role, &RoleScope)]) -> Self {
        let allowed = |(realm, verb): (TargetKind, Verb), (role, scope): &(&Role, &RoleScope)| {
            let granted = role.grants.iter().filter(|(_, verbs)| verbs.contains(verb));
            let names: NameSet = granted.filter_map(|(target, _)| target.range(realm)).collect();
            if scope.targets.is_empty() {
                return names;
            }
            names.intersection(&scope.targets.iter().filter_map(|target| target.range(realm)).collect())
        };
        let all = every_use().map(|each| {
            (each, roles.iter().flat_map(|role| allowed(each, role).ranges().to_vec()).collect())
        });
        Self(all.filter(|(_, names): &(_, NameSet)| !names.is_empty()).collect())
    }

    /// Returns whether `verb` is allowed on all of `resource`.
    #[must_use]
    pub fn allows(&self, verb: Verb, resource: Resource<'_>) -> bool {
        self.names(verb, resource.realm()).is_some_and(|names| match resource {
            _ if names.is_all() => true,
            Resource::Cluster | Resource::Any(_) => true,
            Resource::Queue(name) | Resource::Shard(name) => names.contains(name.as_bytes()),
            Resource::Queues(pattern) => {
                names.covers(&GrantTarget::Queues(pattern.into()).names(TargetKind::Queues))
            }
            Resource::Keys(key, []) => names.contains(key),
            Resource::Keys(key, end) => names.covers(&[keys(key, end)].into_iter().collect()),
        })
    }

    /// Returns the names in `realm` on which `verb` is allowed, or `None` if there are none.
    #[must_use]
    pub fn names(&self, verb: Verb, realm: TargetKind) -> Option<&NameSet> {
        self.0.get(&(realm, verb))
    }

    /// Returns whether these rights allow everything that `other` does.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(each, names)| self.0.get(each).is_some_and(|own| own.covers(names)))
    }
}

fn every_use() -> impl Iterator<Item = (TargetKind, Verb)> {
    TargetKind::ALL.into_iter().flat_map(|realm| realm.verbs().iter().map(move |verb| (realm, verb)))
}

/// Shows at most a few hundred bytes, because callers choose them.
impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = |bytes: &[u8]| bytes[..bytes.len().min(100)].to_vec();
        match *self {
            Self::Queue(name) => write!(f, "queue {name}"),
            Self::Queues(pattern) => write!(f, "queues {}", cut(pattern, 255)),
            Self::Keys(key, end) => GrantTarget::Keys { key: start(key), end: start(end) }.fmt(f),
            Self::Shard(name) => write!(f, "shard {}", cut(name, 255)),
            Self::Cluster | Self::Any(TargetKind::Cluster) => f.write_str("the cluster"),
            Self::Any(TargetKind::Queues) => f.write_str("any queue"),
            Self::Any(TargetKind::Keys) => f.write_str("any key"),
            Self::Any(TargetKind::Shards) => f.write_str("any shard"),
        }
    }
}
