//! `restore FROM`: fills a whole cluster, which an application may have begun to use.
//!
//! ```text
//! preview ─> close ─> look again ─> save what is there ─> replace the shards ─> import the saved tasks
//! ```
//! The registry knows how far this has come, and where the saved tasks are. So after an interruption, the same command
//! goes on without losing them.

use serde_json::json;
use z4_backup::{Backup, BackupContents, BackupLocation, RATE_DEFAULT, SavedQueue};
use z4_proto::v1::{BeginRestoreRequest, ImportSetupRequest, PrepareRestoreRequest};
use z4_types::{BucketSet, ErrorKind, QueueName};

use super::upload::Upload;
use super::{Source, Target, described_queues, tasks_by_queue, users};
use crate::args::Restore;
use crate::confirmation::{Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, Text, TextTone};
use crate::session::Session;
use crate::verbs::backup::{self, meter};
use crate::verbs::queue_list::Queues;
use crate::verbs::task_import::Importer;

/// What a restore finds in the cluster.
#[derive(Debug, PartialEq, Eq)]
struct ExistingData {
    has_queues: bool,
    /// The other shards whose data would be replaced.
    used_shards: Vec<String>,
    /// Whether the cluster has only been used since the backup, by an application that did not wait. Then its tasks
    /// cannot be in the backup too, and we keep them.
    is_new: bool,
}

pub(super) async fn run(
    z4: &Session,
    mut source: Source,
    target: &Target,
    mut preview: Preview,
    options: &Restore,
) -> Result<(), Failure> {
    let state = &target.registry.recovery;
    let only_lacks_import = !state.carried.is_empty() && !target.registry.is_closed();
    // The interrupted command may have had `--replace` too, so it gives up those tasks only if they cannot be read.
    if only_lacks_import && (!options.replace || !is_unusable(&source, &state.carried).await) {
        return resume(z4, &source, &state.carried, options).await;
    }

    let present = ExistingData::of(&source, target);
    present.check(options)?;
    if target.registry.has_retired_version() {
        return Err(Failure::Conflict(
            "this cluster still has cluster version 1; upgrade it first, or use z4t 0.2.0".into(),
        ));
    }

    let contents = BackupContents::read(
        &source.backup,
        &BucketSet::ALL,
        meter("checked", source.backup.manifest.bytes()),
    )
    .await?;
    let save_to = options.save_to.clone().unwrap_or_else(|| source.backup.place.parent() + "/before-restore");

    source.announce(&contents, options.empty, &mut preview)?;
    super::webhooks::show(contents.webhooks(), "after the release", &mut preview);
    preview.needs_yes = present.has_data();
    present.show(z4, &save_to, &mut preview).await?;
    show_state(&source, target, &mut preview);
    let warning = users::choose(&mut source, target, options.old_users, &mut preview).await;
    if !preview.agreed(z4, options.consent, "Restore this backup?")? {
        return Ok(());
    }

    let mut carried = state.carried.clone();
    if !state.is_restoring {
        let saved = close_and_save(z4, &source, &save_to, options).await;
        if saved.is_err() && prepare(z4, false, "").await.is_ok() {
            output::talk(format_args!("the restore did not start, and nothing was changed"));
        }
        carried = saved?;
    } else if !carried.is_empty() {
        // This may be another backup than the interrupted restore had. `carry` reports a copy that cannot be opened.
        if let Ok(saved) = open_saved(&source, &carried).await {
            saved.note_replaced_by(&source.backup).await?;
        }
    }

    let request = BeginRestoreRequest {
        registry: source.registry.encode().into(),
        replace: true,
        ..Default::default()
    };
    let mut upload = Upload::begin(z4, request).await?;
    upload.write_all(&source.backup).await?;
    upload.finish(false).await?;
    if !carried.is_empty() {
        carry(z4, &source, &carried).await?;
    }

    super::wait_for_copies(z4, None).await;
    source.report(z4, &contents).await?;
    if let Some(warning) = warning {
        output::talk_of("warning", TextTone::Warn, format_args!("{warning}; check `z4t user list`"));
    }
    tell_of_hold();
    Ok(())
}

impl ExistingData {
    fn of(source: &Source, target: &Target) -> Self {
        let has_tasks = |name: &String| target.registry.task_shards().any(|shard| shard.name == *name);
        let is_replaced = |name: &&String| !has_tasks(name) && source.registry.shard_named(name).is_some();
        let is_later_life =
            target.registry.life() != source.registry.life() && target.founded_at > source.backup.manifest.at;
        Self {
            has_queues: target.used_shards.iter().any(has_tasks),
            used_shards: target.used_shards.iter().filter(is_replaced).cloned().collect(),
            is_new: is_later_life && target.registry.may_be_successor(),
        }
    }

    fn has_data(&self) -> bool {
        self.has_queues || !self.used_shards.is_empty()
    }

    fn check(&self, options: &Restore) -> Result<(), Failure> {
        let loses_queues = self.has_queues && !self.is_new;
        if options.replace || !loses_queues && self.used_shards.is_empty() {
            return Ok(());
        }
        Err(Failure::Conflict(
            "this cluster has data that a restore would replace. Check the address, or restore a single \
             queue with --queue. To preview what would be deleted, add --replace --dry-run"
                .into(),
        ))
    }

    async fn show(&self, z4: &Session, save_to: &str, preview: &mut Preview) -> Result<(), Failure> {
        if !self.has_data() {
            preview.line("deletes", "no data");
            return Ok(());
        }

        if self.has_queues {
            let listed = Queues::all(z4).await?;
            if let Some(shard) = listed.shards_without_leader.first() {
                return Err(Failure::NotServing(format!(
                    "cannot count the tasks of shard {shard}; try again"
                )));
            }
            let queues = tasks_by_queue(&listed);
            let text = format!(
                "{} ({}), and any that arrive in the meantime",
                described_queues(&queues),
                some_of(queues.keys())
            );
            if self.is_new {
                preview.line("keeps", text);
                preview.line("replaces", "these queues' settings and schedules, where the backup differs");
                preview.line(
                    "skips",
                    "any current task whose key is in the backup or whose queue is full; it stays in the saved copy",
                );
                preview.line(
                    "forgets",
                    "their request IDs, so a push that is retried after the restore is stored twice",
                );
            } else {
                preview.line("deletes", Text::bad(text));
            }
            preview.fact(if self.is_new { "kept_queues" } else { "replaced_queues" }, json!(queues));
        }
        if !self.used_shards.is_empty() {
            preview.line(
                "deletes",
                Text::bad(format!("all data of these shards: {}", some_of(&self.used_shards))),
            );
            preview.fact("replaced_shards", self.used_shards.clone());
        }
        preview.line("first", format!("the cluster's current data is saved in {save_to}"));
        Ok(())
    }
}

/// Adds what the registry knows to the preview.
fn show_state(source: &Source, Target { registry, .. }: &Target, preview: &mut Preview) {
    let is_replaced = |(pattern, settings): &(&String, &Vec<u8>)| {
        source.registry.policies.list.get(*pattern) != Some(settings)
    };
    let policies =
        Vec::from_iter(registry.policies.list.iter().filter(is_replaced).map(|(pattern, _)| pattern));
    if !policies.is_empty() {
        preview.line("deletes", Text::warn(format!("the policies for {}", some_of(policies))));
    }

    let was_secured = source.registry.members().any(|host| host.secured);
    if was_secured && registry.open_hosts().next().is_some() {
        let text = "the backup is from a secured cluster, but this one needs no login, so anyone who can reach it can \
                    read the data; secure it first";
        preview.line("exposes", Text::bad(text));
    }

    let carried = &registry.recovery.carried;
    if !carried.is_empty() && !registry.recovery.is_preparing {
        let fate = if registry.recovery.is_restoring { "keeps" } else { "deletes" };
        preview.line(fate, format!("the data that an interrupted restore saved in {carried}"));
    }
}

/// Returns the backup whose tasks must be imported afterwards, or an empty text.
async fn close_and_save(
    z4: &Session,
    source: &Source,
    save_to: &str,
    options: &Restore,
) -> Result<String, Failure> {
    prepare(z4, true, "").await?;

    // Clients may have written since the preview, and now they cannot.
    let closed = Target::read(z4, true).await?;
    let present = ExistingData::of(source, &closed);
    present.check(options)?;
    if !present.has_data() {
        return Ok(String::new());
    }

    let save = async {
        backup::create(z4, &BackupLocation::open(save_to, true)?, source.key.as_ref(), RATE_DEFAULT).await
    };
    let saved = save.await.map_err(|error| {
        Failure::Failed(format!(
            "cannot back up the cluster's current data: {error}. Choose another location with --save-to"
        ))
    })?;
    output::talk(format_args!("the cluster's previous data is saved in {}", saved.place));

    let keeps_tasks = present.is_new && present.has_queues;
    if keeps_tasks && !options.replace {
        require_no_workflows(&saved).await?;
    }

    let mut carried = String::new();
    if keeps_tasks {
        saved.note_replaced_by(&source.backup).await?;
        carried = saved.place.absolute();
    }
    require_still_closed(z4, &closed).await?;
    prepare(z4, true, &carried).await?;
    require_still_closed(z4, &closed).await.map(|()| carried)
}

/// Refuses if the cluster has been open since it was `closed`, because the saved copy lacks what it accepted then.
async fn require_still_closed(z4: &Session, closed: &Target) -> Result<(), Failure> {
    // Each closing and each opening raises the version of the policies.
    let now = Target::read(z4, false).await?.registry;
    if now.recovery.is_preparing && now.policies.version == closed.registry.policies.version {
        return Ok(());
    }
    Err(Failure::Conflict(
        "the cluster was reopened while its data was being saved; run the restore again".into(),
    ))
}

async fn require_no_workflows(saved: &Backup) -> Result<(), Failure> {
    match lost_workflows(&BackupContents::read(saved, &BucketSet::ALL, drop).await?) {
        None => Ok(()),
        Some(lost) => Err(Failure::Conflict(format!(
            "a restore keeps the cluster's current tasks, but not {lost}. Let those finish, or add --replace to \
             give them up"
        ))),
    }
}

/// Describes the work in a saved copy that [`carry`] cannot bring back, if there is any.
fn lost_workflows(saved: &BackupContents) -> Option<String> {
    let queues = saved.queues_with_workflows();
    (!queues.is_empty())
        .then(|| format!("the unfinished batches or pending follow-ups of {}", some_of(queues)))
}

async fn open_saved(source: &Source, carried: &str) -> Result<Backup, z4_types::Failure> {
    Backup::open(BackupLocation::open(carried, false)?, source.key.as_ref()).await
}

/// Returns whether the saved copy is gone or damaged, so that another attempt to import it would fail too.
async fn is_unusable(source: &Source, carried: &str) -> bool {
    let Ok(saved) = open_saved(source, carried).await else { return true };
    let read = BackupContents::read(&saved, &BucketSet::ALL, drop).await;
    read.is_err_and(|failure| failure.kind == ErrorKind::Corrupt)
}

/// Finishes an interrupted restore. Fails afterwards if that restore was not of the backup that is wanted now.
async fn resume(z4: &Session, source: &Source, carried: &str, options: &Restore) -> Result<(), Failure> {
    let saved = open_saved(source, carried).await.map_err(unreadable)?;
    let is_other = saved.is_replaced_by_other_than(&source.backup).await.map_err(unreadable)?;
    let place = &source.backup.place;

    let mut preview = Preview::of(z4).await?;
    preview.needs_yes = false;
    preview.line(
        "restores",
        format!("only the tasks in {carried}; an earlier, interrupted restore completed the rest"),
    );
    if is_other {
        preview.line("skips", Text::warn(format!("{place}, because that restore used another backup")));
    }
    if !preview.agreed(z4, options.consent, "Finish that restore?")? {
        return Ok(());
    }

    carry(z4, source, carried).await?;
    if is_other {
        return Err(Failure::Conflict(format!(
            "{place} was not restored; this command only finished the interrupted restore of another backup. To \
             replace the cluster's data, run it again with --replace"
        )));
    }
    super::say(z4, &json!({ "carried": carried }), "the interrupted restore is complete")?;
    tell_of_hold();
    Ok(())
}

fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::Failed(format!(
        "cannot read the tasks from before the restore: {error}. Run this command where the restore was started, or \
         discard those tasks with --replace"
    ))
}

/// Imports the queues that the cluster had before the restore.
async fn carry(z4: &Session, source: &Source, carried: &str) -> Result<(), Failure> {
    let saved = open_saved(source, carried).await.map_err(unreadable)?;
    let contents = BackupContents::read(&saved, &BucketSet::ALL, drop).await.map_err(unreadable)?;

    let client = z4.patient_client()?;
    let mut importer = Importer::new(z4, None)?;
    for name in contents.queues.keys().filter_map(|name| QueueName::new(name).ok()) {
        let Some(mut queue) = SavedQueue::find(&saved, name.clone(), drop).await? else { continue };

        // These only fill in what the backup has not brought.
        for line in queue.setup_lines()? {
            client.import_setup(ImportSetupRequest { queue: name.to_string(), line, dry_run: false }).await?;
        }
        if let Some(paused) = queue.paused()? {
            client.pause_queue(name.as_str(), &paused.note, &paused.author).await?;
        }

        while let Some(lines) = queue.next_lines()? {
            for line in lines {
                importer.add(line).await?;
            }
        }
    }

    // A task is refused if one of the backup has its key, for example. Trying again would not change that.
    let refused = importer.flush().await?;
    prepare(z4, false, "").await?;
    if let Some(lost) = lost_workflows(&contents) {
        output::talk_of("warning", TextTone::Warn, format_args!("{lost} were not kept"));
    }
    if refused > 0 {
        tell_of_hold();
        return Err(Failure::Failed(format!(
            "the backup is restored, but {} from before the restore could not be kept. Fix the error \
             above, and run `z4t restore {carried} --queue QUEUE`",
            output::things(refused, "task")
        )));
    }
    output::talk(format_args!("kept {} from before the restore", described_queues(&contents.queues)));
    Ok(())
}

async fn prepare(z4: &Session, close: bool, carried: &str) -> Result<(), Failure> {
    z4.patient_client()?.prepare_restore(PrepareRestoreRequest { close, carried: carried.into() }).await?;
    Ok(())
}

fn tell_of_hold() {
    output::talk(format_args!(
        "deliveries and schedules are on hold; when you are ready: z4t restore --release"
    ));
}
