//! Chooses the users of a restored cluster.
//!
//! Data goes back in time on purpose, but a removed user should stay removed, and a new token should go on working. So
//! the users come from the newest state that we can find.

use std::sync::Arc;

use z4_access::AccessTable;
use z4_backup::{Backup, BackupLocation};
use z4_types::Millis;

use super::{Source, Target};
use crate::confirmation::{Preview, some_of};
use crate::output::Text;
use crate::time::{format_time, local_now};

/// Puts the users into the registry of `source`, and describes them. Returns a warning if any are brought back.
pub(super) async fn choose(
    source: &mut Source,
    target: &Target,
    wants_old: bool,
    preview: &mut Preview,
) -> Option<String> {
    let saved = Arc::clone(&source.registry.access);
    let mut known_at = source.backup.manifest.at;

    // The cluster keeps its own users in any case.
    let knows_better = source.registry.life().is_some_and(|life| target.registry.descends_from(life));
    if !wants_old && knows_better {
        source.registry.access = Arc::default();
    } else if !wants_old && let Some((at, access)) = from_newer_backup(source).await {
        known_at = at;
        source.registry.access = access;
    }

    let is_present = |name: &String| target.registry.access.users.contains_key(name);
    let coming = &source.registry.access.users;
    let removed: Vec<_> =
        saved.users.keys().filter(|name| !coming.contains_key(*name) && !is_present(name)).collect();
    if !removed.is_empty() {
        preview.line(
            "left out",
            format!("users removed since the backup: {} (see --old-users)", some_of(removed)),
        );
    }

    let returning: Vec<_> = coming.keys().filter(|name| !is_present(name)).cloned().collect();
    preview.fact("users", returning.clone());
    if returning.is_empty() {
        return None;
    }
    let warning = format!(
        "{} can log in again, even if removed or revoked after {}",
        some_of(&returning),
        format_time(known_at)
    );
    preview.line("users", Text::warn(warning.clone()));
    Some(warning)
}

/// Returns the users of the newest readable backup of this life, if that is a later one. A successor does not count,
/// because it may have been a rehearsal.
async fn from_newer_backup(source: &Source) -> Option<(Millis, Arc<AccessTable>)> {
    let key = source.key.as_ref();
    let place = BackupLocation::open(&source.backup.place.parent(), false).ok()?;
    for listed in place.list_with_lives(key).await.ok()?.iter().rev() {
        let is_newer = listed.complete().is_some_and(|manifest| manifest.at > source.backup.manifest.at);
        if is_newer
            && !listed.is_dated_after(local_now())
            && let Ok(backup) = Backup::open(place.child(&listed.name), key).await
            && let Ok(registry) = backup.registry().await
            && source.registry.life().is_some_and(|life| registry.life() == Some(life))
        {
            return Some((backup.manifest.at, registry.access));
        }
    }
    None
}
