//! Reads the objects that the cluster has now.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use z4_access::{AccessTable, RoleScope, UserRights};
use z4_client::{Error, ErrorKind, QueueSettings, User, WhoAmI};

use super::definition::Definition;
use super::file::File;
use super::object::{Kind, ObjectId, Scope, covers};
use super::{roles, settings};
use crate::failure::Failure;
use crate::session::Session;
use crate::verbs::queue_list::Queues;
use crate::verbs::schedule_list;

/// How many queues are asked for their settings at a time.
const READS_IN_FLIGHT: usize = 32;

/// The objects of the cluster that a command needs.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) objects: BTreeMap<ObjectId, Stored>,
    /// Empty unless the roles were read.
    pub(super) users: Vec<User>,
}

/// An object in the cluster.
pub(super) struct Stored {
    pub(super) definition: Definition,
    /// Empty for policies and roles.
    pub(super) etag: String,
    /// The set in which a program has declared this schedule, if any.
    pub(super) set: String,
    pub(super) is_payload_hidden: bool,
}

/// The own settings of queues and policies, from which their effective settings follow.
#[derive(Clone, Default)]
pub(super) struct SettingsTree(pub(super) BTreeMap<ObjectId, QueueSettings>);

/// The caller's login.
pub(super) struct Caller(WhoAmI);

impl Cluster {
    /// Reads everything in `scope`.
    ///
    /// # Errors
    /// Also if a shard has no leader, because its queues would be missing.
    pub(super) async fn read_all(z4: &Session, scope: Scope<'_>) -> Result<Self, Failure> {
        let mut cluster = Self::default();
        cluster.read_queues(z4, queue_names(z4, scope).await?).await?;
        cluster.read_policies(z4).await?;
        cluster.read_schedules(z4, scope).await?;
        if scope.0.is_none() {
            cluster.read_roles(z4).await?;
        }
        Ok(cluster)
    }

    /// Reads what is needed to apply `file`, and to prune within `pruned`.
    pub(super) async fn read_for(
        z4: &Session,
        file: &File,
        pruned: Option<Scope<'_>>,
    ) -> Result<Self, Failure> {
        let has = |kind| file.kinds.contains(&kind);
        let listed = file.objects.keys().filter(|id| id.kind == Kind::Queue);
        let mut names = BTreeSet::from_iter(listed.map(|id| id.name.clone()));
        let pruned_queues = pruned.filter(|_| has(Kind::Queue));
        if pruned_queues.is_some() {
            // A queue outside the scope may have its dead-letter queue inside.
            names.extend(queue_names(z4, Scope(None)).await?);
        }

        let mut cluster = Self::default();
        cluster.read_queues(z4, names).await?;
        if has(Kind::Queue) || has(Kind::Policy) {
            cluster.read_policies(z4).await?;
            cluster.read_dead_letter_queues(z4, file).await?;
        }
        if has(Kind::Schedule) || pruned_queues.is_some() {
            cluster.read_schedules(z4, Scope(None)).await?;
        }
        if has(Kind::Role) && pruned.is_none_or(|scope| scope.0.is_none()) {
            cluster.read_roles(z4).await?;
        }
        Ok(cluster)
    }

    pub(super) async fn read_policies(&mut self, z4: &Session) -> Result<(), Error> {
        for policy in z4.client.list_policies().await? {
            let definition = Definition::Settings(policy.settings.unwrap_or_default().into());
            self.objects.insert(ObjectId::new(Kind::Policy, &policy.pattern), Stored::new(definition));
        }
        Ok(())
    }

    pub(super) async fn read_roles(&mut self, z4: &Session) -> Result<(), Error> {
        for role in z4.client.list_roles().await?.iter().filter(|role| !role.built_in) {
            let definition = Definition::Role(roles::from_api(role));
            self.objects.insert(ObjectId::new(Kind::Role, &role.name), Stored::new(definition));
        }
        self.users = z4.client.list_users().await?;
        Ok(())
    }

    pub(super) fn settings_tree(&self) -> SettingsTree {
        let all = self.objects.iter();
        SettingsTree(
            all.filter_map(|(id, stored)| Some((id.clone(), stored.definition.settings()?.clone())))
                .collect(),
        )
    }

    async fn read_queues(&mut self, z4: &Session, names: BTreeSet<String>) -> Result<(), Error> {
        let reads = names.iter().map(|name| async move {
            match z4.client.queue_config(name).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                config => config.map(Some),
            }
        });

        let mut configs = stream::iter(reads).buffer_unordered(READS_IN_FLIGHT);
        while let Some(config) = configs.try_next().await? {
            let Some(config) = config else { continue };
            let definition = Definition::Settings(config.settings.unwrap_or_default().into());
            let stored = Stored { etag: config.etag, ..Stored::new(definition) };
            self.objects.insert(ObjectId::new(Kind::Queue, &config.queue), stored);
        }
        Ok(())
    }

    /// Reads the queues that dead tasks can reach, because a loop may pass through queues that are not in the file.
    async fn read_dead_letter_queues(&mut self, z4: &Session, file: &File) -> Result<(), Error> {
        let target = |definition: &Definition| definition.settings()?.dead_letter_queue.clone();
        let mut asked = BTreeSet::new();
        loop {
            let declared = file.objects.values().map(|declared| &declared.definition);
            let stored = self.objects.values().map(|stored| &stored.definition);
            let mut targets = BTreeSet::from_iter(declared.chain(stored).filter_map(target));
            targets.retain(|name| {
                !self.objects.contains_key(&ObjectId::new(Kind::Queue, name)) && asked.insert(name.clone())
            });
            if targets.is_empty() {
                return Ok(());
            }

            for name in targets {
                match self.read_queues(z4, [name].into()).await {
                    // The checks report a wrong name with its line, and the server still refuses a loop.
                    Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Invalid) => {}
                    result => result?,
                }
            }
        }
    }

    async fn read_schedules(&mut self, z4: &Session, scope: Scope<'_>) -> Result<(), Error> {
        for status in schedule_list::all(&z4.client, None).await? {
            let id = ObjectId { kind: Kind::Schedule, queue: status.queue, name: status.name };
            let stored = Stored {
                definition: Definition::Schedule(status.schedule.unwrap_or_default().into()),
                etag: status.etag,
                set: status.set,
                is_payload_hidden: status.payload_hidden,
            };
            if scope.contains(&id) {
                self.objects.insert(id, stored);
            }
        }
        Ok(())
    }
}

impl Stored {
    fn new(definition: Definition) -> Self {
        Self { definition, etag: String::new(), set: String::new(), is_payload_hidden: false }
    }

    /// Returns whether the object is exported and can be pruned. That excludes the schedules of a set, and queues that
    /// nobody has ever configured.
    pub(super) fn is_managed(&self) -> bool {
        let is_unconfigured =
            u64::from_str_radix(&self.etag, 16) == Ok(0) && self.definition.fields().is_empty();
        self.set.is_empty() && !is_unconfigured
    }
}

impl SettingsTree {
    /// Returns the settings that apply to a queue, or to the queues of a policy that have no more specific ones.
    /// Defaults are not filled in.
    pub(super) fn effective(&self, id: &ObjectId) -> QueueSettings {
        let name = id.name.as_str();
        let levels = name.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        let patterns = [name.to_owned()].into_iter().chain(levels.map(|end| format!("{}*", &name[..end])));
        let policies = patterns.filter_map(|pattern| self.0.get(&ObjectId::new(Kind::Policy, &pattern)));

        let own = self.0.get(id).cloned().unwrap_or_default();
        policies.fold(own, |strong, weak| settings::merged(&strong, weak))
    }
}

impl Caller {
    pub(super) async fn read(z4: &Session) -> Result<Self, Error> {
        z4.client.who_am_i().await.map(Self)
    }

    pub(super) fn rights(&self) -> UserRights {
        self.rights_with(BTreeMap::new())
    }

    /// Returns what the caller could do if the roles in `replaced` had these definitions.
    pub(super) fn rights_with(&self, replaced: BTreeMap<String, z4_access::Role>) -> UserRights {
        // Neither the cluster secret nor a cluster without logins needs a role.
        let Some(user) = self.0.user.as_ref().filter(|user| !user.name.starts_with('<')) else {
            return UserRights::all();
        };

        let present = self.0.roles.iter().map(|role| (role.name.clone(), roles::from_api(role)));
        let table = AccessTable { roles: present.chain(replaced).collect(), ..AccessTable::default() };
        let held = user.roles.iter().map(|held| {
            let targets = held.scope.iter().filter_map(roles::target_from_api).collect();
            (held.role.clone(), RoleScope { targets })
        });
        table.rights(&z4_access::User { roles: held.collect(), ..Default::default() })
    }
}

/// Returns the names of the users who have a role.
pub(super) fn holders<'a>(users: &'a [User], role: &str) -> Vec<&'a str> {
    let holders = users.iter().filter(|user| user.roles.iter().any(|held| held.role == role));
    holders.map(|user| user.name.as_str()).collect()
}

async fn queue_names(z4: &Session, scope: Scope<'_>) -> Result<BTreeSet<String>, Failure> {
    let queues = Queues::all(z4).await?;
    if let Some(shard) = queues.shards_without_leader.first() {
        return Err(Failure::NotServing(format!(
            "shard {shard} has no leader, so its queues cannot be listed; see `z4t status`"
        )));
    }
    Ok(queues
        .list
        .into_iter()
        .map(|status| status.queue)
        .filter(|name| covers(scope.pattern(), name))
        .collect())
}
