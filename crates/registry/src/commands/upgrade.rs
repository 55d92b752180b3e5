//! The registry's part in an upgrade (ADR-0039).
//!
//! ```text
//! all hosts can run 2 ──a day, or Finish──> 2 is wanted ──all directories demand 2──> 2 is current
//! ```

use z4_types::{DurationMs, HostId, Millis};

use crate::{FormatVersions, ProgramVersions, Registry, RegistryRefusal};

/// For how long all hosts run a new program before an upgrade finishes by itself.
const TRIAL: DurationMs = DurationMs(24 * 3_600_000);

/// A step of an upgrade.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum UpgradeCommand {
    /// A host says what it runs.
    Report { host: HostId, program: ProgramVersions },
    /// Keeps upgrades from finishing by themselves, until the next `Finish`.
    Hold,
    /// An operator finishes the upgrade.
    Finish,
    /// Finishes the upgrade if the wall time `now` has reached [`Registry::upgrade_due`].
    Tick { now: Millis },
}

impl Registry {
    pub(crate) fn step_upgrade(&mut self, command: &UpgradeCommand) -> Result<(), RegistryRefusal> {
        match command {
            UpgradeCommand::Report { host, program } => {
                let known = self.hosts.iter_mut().find(|each| each.id == *host);
                known.ok_or_else(|| RegistryRefusal::NotFound(host.clone()))?.program = program.clone();
            }
            UpgradeCommand::Hold => self.upgrade.is_held = true,
            UpgradeCommand::Finish => {
                if let Some(why) = self.upgrade_obstacle() {
                    return Err(RegistryRefusal::Invalid(format!("the upgrade cannot finish: {why}")));
                }
                self.upgrade.wanted.raise(&self.common_versions());
                self.upgrade.is_held = false;
            }
            UpgradeCommand::Tick { now } if self.upgrade_due().is_some_and(|due| due <= *now) => {
                self.upgrade.wanted.raise(&self.common_versions());
            }
            UpgradeCommand::Tick { .. } => {}
        }
        Ok(())
    }

    /// Takes the steps that need no decision. This follows every command, because removing a host can allow them too.
    pub(crate) fn advance_upgrade(&mut self) {
        let mut first = self.common_versions();
        if first.number == 0 {
            return;
        }
        first.machines.retain(|kind, _| !self.upgrade.wanted.machines.contains_key(kind));
        if self.upgrade.wanted.number > 0 {
            first.number = 0;
        }
        self.upgrade.wanted.raise(&first);
        if self.hosts_with_data().all(|host| host.program.required.covers(&self.upgrade.wanted)) {
            self.upgrade.current = self.upgrade.wanted.clone();
        }
    }

    /// Returns the wall time at which an upgrade finishes by itself, if it will.
    #[must_use]
    pub fn upgrade_due(&self) -> Option<Millis> {
        let waits = self.upgrade.is_held
            || self.upgrade.wanted.covers(&self.common_versions())
            || self.upgrade_obstacle().is_some();
        self.hosts_with_data().map(|host| host.program.since + TRIAL).max().filter(|_| !waits)
    }

    /// Describes the upgrade that is under way, or why a new cluster has no version yet.
    #[must_use]
    pub fn upgrade_state(&self) -> Option<String> {
        if self.is_new() {
            let why = self.upgrade_obstacle()?;
            return Some(format!("the cluster has not finished forming: {why}"));
        }

        let (wanted, newest) = (&self.upgrade.wanted, self.newest_versions());
        if !self.upgrade.current.covers(wanted) {
            let host = self.hosts_with_data().find(|host| !host.program.required.covers(wanted))?;
            return Some(format!(
                "the upgrade to version {wanted} is finishing, and waits for host {} to run the new program",
                host.id
            ));
        }
        let state = match (self.upgrade_obstacle(), self.upgrade_due()) {
            _ if wanted.covers(&newest) => return None,
            (Some(why), _) => why,
            (None, Some(due)) => format!("it finishes at {}, or with `z4t upgrade finish`", due.rfc3339()),
            (None, None) => "it is held until `z4t upgrade finish`".into(),
        };

        // A host that has contained a bug closes its directories to the previous release early.
        let is_closed = self.hosts_with_data().any(|host| host.program.required.number > wanted.number);
        let rollback = if is_closed { "can no longer" } else { "can still" };
        Some(format!("an upgrade to version {newest} has begun, and you {rollback} go back; {state}"))
    }

    fn upgrade_obstacle(&self) -> Option<String> {
        let newest = self.newest_versions();
        self.hosts_with_data().find_map(|host| match host.program.newest.can_run(&newest) {
            _ if !host.is_up() || host.program.newest.number == 0 => {
                Some(format!("host {} must be started or removed", host.id))
            }
            fits => fits.err().map(|needed| format!("host {} needs {needed}", host.id)),
        })
    }

    /// Returns the highest versions that at least one host can run.
    fn newest_versions(&self) -> FormatVersions {
        let mut newest = FormatVersions::default();
        self.hosts_with_data().for_each(|host| newest.raise(&host.program.newest));
        newest
    }

    /// Returns the highest versions that all hosts can run. The number is 0 until all have reported.
    fn common_versions(&self) -> FormatVersions {
        let all = || self.hosts_with_data().map(|host| &host.program.newest);
        let mut common = all().min_by_key(|versions| versions.number).cloned().unwrap_or_default();
        for (kind, version) in all().flat_map(|versions| &versions.machines) {
            common.machines.entry(*kind).and_modify(|least| *least = *version.min(least)).or_insert(*version);
        }
        common
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{InitialLayout, RegistryCommand};

    fn cluster(newest: u32) -> Registry {
        let peers = ["a", "b"].map(|name| (HostId(name.into()), format!("{name}:1"))).to_vec();
        let layout = InitialLayout { task_shards: 1, replication: 3, further: Vec::new() };
        let mut registry = Registry::form_many("z4", peers, &layout).expect("forms");
        ["a", "b"].into_iter().for_each(|host| _ = step(&mut registry, report(host, newest, 0)));
        registry
    }

    fn report(host: &str, newest: u32, required: u32) -> UpgradeCommand {
        let [newest, required] =
            [newest, required].map(|number| FormatVersions { number, ..FormatVersions::default() });
        UpgradeCommand::Report {
            host: HostId(host.into()),
            program: ProgramVersions { newest, required, since: Millis(5), ..ProgramVersions::default() },
        }
    }

    /// Returns the wanted and the current version afterwards, or None for a refusal.
    fn step(registry: &mut Registry, command: UpgradeCommand) -> Option<(u32, u32)> {
        registry
            .apply(&RegistryCommand::decode(&RegistryCommand::Upgrade(command).encode()).expect("reads"))
            .ok()?;
        assert_eq!(Registry::decode(&registry.encode()).as_ref(), Ok(&*registry));
        Some((registry.upgrade.wanted.number, registry.upgrade.current.number))
    }

    #[test]
    fn an_upgrade_waits_for_all_programs_then_for_a_day_and_then_for_all_directories() {
        let (registry, tick) = (&mut cluster(1), |ms| UpgradeCommand::Tick { now: Millis(ms) + TRIAL });
        step(registry, report("a", 2, 0));
        assert_eq!((step(registry, tick(9)), step(registry, UpgradeCommand::Finish)), (Some((1, 1)), None));
        step(registry, report("b", 2, 0));
        let held = &mut registry.clone();
        step(held, UpgradeCommand::Hold);
        assert_eq!((step(held, tick(9)), step(held, UpgradeCommand::Finish)), (Some((1, 1)), Some((2, 1))));
        assert_eq!((step(registry, tick(4)), step(registry, tick(5))), (Some((1, 1)), Some((2, 1))));
        assert_eq!(step(registry, report("a", 2, 2)), Some((2, 1)));
        assert_eq!(step(registry, report("b", 1, 0)), Some((2, 1)), "b went back at the last moment");
        assert!(registry.upgrade_state().is_some_and(|state| state.contains("waits for host b")));
        assert_eq!((step(registry, report("b", 2, 2)), registry.upgrade_state()), (Some((2, 2)), None));
    }

    #[test]
    fn version_1_counts_as_retired_until_its_upgrade_has_finished() {
        let new = cluster(0);
        assert!(!new.has_retired_version());
        assert_eq!(new.version_in_use(), z4_types::ClusterVersion::OLDEST);

        let registry = &mut cluster(1);
        let both_upgraded = [report("a", 2, 0), report("b", 2, 0)];
        let finished = [UpgradeCommand::Finish, report("a", 2, 2), report("b", 2, 2)];
        for command in both_upgraded.into_iter().chain(finished) {
            assert!(registry.has_retired_version());
            step(registry, command);
        }
        assert!(!registry.has_retired_version());
    }

    #[test]
    fn a_new_cluster_does_not_wait_a_day() {
        assert_eq!(cluster(3).upgrade.wanted.number, 3);
    }
}
