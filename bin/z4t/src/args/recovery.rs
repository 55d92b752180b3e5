//! The arguments of `backup`, `restore` and `rescue`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use z4_types::ClusterIncarnation;

use super::confirm_options::ConfirmOptions;
use super::values::parse_size;

#[derive(Debug, Args)]
pub(crate) struct BackupKey {
    /// File with the key that encrypts the backup; `z4 secret new` makes one
    #[arg(long, env = "Z4_BACKUP_KEY_FILE", value_name = "FILE")]
    pub(crate) backup_key_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Save everything that the running cluster has; prints where the backup is
    #[command(after_help = "\
Example:
  z4t backup create backups --keep 7

S3 takes AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT.")]
    Create {
        /// A folder on this machine, or s3://BUCKET/PREFIX
        place: String,
        /// Keep only this many backups of this life of the cluster, and remove older ones
        #[arg(long, value_name = "COUNT")]
        keep: Option<NonZeroUsize>,
        /// How many bytes to read per second [default: 32MiB]
        #[arg(long, value_parser = parse_size, value_name = "BYTES")]
        rate: Option<u64>,
        #[command(flatten)]
        consent: ConfirmOptions,
        #[command(flatten)]
        key: BackupKey,
    },

    /// List backups; needs no cluster
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t backup list backups")]
    List {
        /// A folder on this machine, or s3://BUCKET/PREFIX
        place: String,
        #[command(flatten)]
        key: BackupKey,
    },

    /// Read a backup and check every byte; needs no cluster
    #[command(after_help = "Example:\n  z4t backup verify backups")]
    Verify {
        /// A backup, or a place whose newest backup is meant
        from: String,
        /// Use a backup of this life of a cluster
        #[arg(long, value_parser = parse_life)]
        life: Option<ClusterIncarnation>,
        #[command(flatten)]
        key: BackupKey,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// A backup, or a place whose newest backup is meant
    #[arg(required_unless_present = "release")]
    pub(crate) from: Option<String>,
    /// Bring back only the tasks of this queue, into a running cluster; pauses the queue
    #[arg(long, conflicts_with = "shard")]
    pub(crate) queue: Option<String>,
    /// With --queue: take the tasks out of their batches, so that they can run even if a batch has finished
    #[arg(long, requires = "queue", conflicts_with_all = ["shard", "replace", "save_to", "old_users", "empty", "release"])]
    pub(crate) without_batch: bool,
    /// Replace only this shard; what it has now is deleted
    #[arg(long)]
    pub(crate) shard: Option<String>,
    /// Use a backup of this life of a cluster; `z4t backup list` shows the lives
    #[arg(long, value_parser = parse_life)]
    pub(crate) life: Option<ClusterIncarnation>,
    /// Replace the data of a cluster that is in use. It is saved first
    #[arg(long, conflicts_with_all = ["queue", "shard"])]
    pub(crate) replace: bool,
    /// Where to save what the cluster has now [default: before-restore, beside the backup]
    #[arg(long, value_name = "PLACE", conflicts_with_all = ["queue", "shard"])]
    pub(crate) save_to: Option<String>,
    /// Take the users of this backup, even those that are known to be removed since
    #[arg(long, conflicts_with_all = ["queue", "shard"])]
    pub(crate) old_users: bool,
    /// Accept a backup without data. With --release: go on without a restore
    #[arg(long, conflicts_with = "queue")]
    pub(crate) empty: bool,
    /// Let deliveries, schedules and the clients of the earlier cluster go on after a restore
    #[arg(long, conflicts_with_all = ["from", "queue", "shard", "life", "replace", "save_to", "old_users"])]
    release: bool,
    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
    #[command(flatten)]
    pub(crate) key: BackupKey,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RescueVerb {
    /// Say which copy of each shard survives, and what may be lost; changes nothing
    #[command(after_help = "Example:\n  z4t rescue plan --lost b,c")]
    Plan {
        /// The hosts whose data is gone for good
        #[arg(long, value_delimiter = ',', value_name = "HOST,…")]
        lost: Vec<String>,
    },

    /// Go on with those copies. The lost hosts are refused for good
    #[command(after_help = "Example:\n  z4t rescue apply --lost b,c --yes")]
    Apply(RescueFlags),

    /// Let the standby go on without the main region, whose hosts are refused for good
    #[command(after_help = "Example:\n  z4t rescue takeover --dry-run")]
    Takeover(RescueFlags),
}

#[derive(Debug, Args)]
pub(crate) struct RescueFlags {
    /// The hosts whose data is gone for good; a takeover adds those of the main region
    #[arg(long, value_delimiter = ',', value_name = "HOST,…")]
    pub(crate) lost: Vec<String>,
    /// Shards that may begin again without data, if they have no copy
    #[arg(long, value_delimiter = ',', value_name = "SHARD,…")]
    pub(crate) empty: Vec<String>,
    /// Go on if lost hosts cannot be checked; you have made sure that they stay off
    #[arg(long)]
    pub(crate) assume_stopped: bool,
    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

fn parse_life(text: &str) -> Result<ClusterIncarnation, &'static str> {
    ClusterIncarnation::at_end_of(text)
        .ok_or("a life has 16 hexadecimal digits; `z4t backup list PLACE` shows them")
}
