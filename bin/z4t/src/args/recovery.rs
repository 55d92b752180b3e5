//! The arguments of `backup`, `restore` and `rescue`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Subcommand};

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
        /// Keep only this many backups of the cluster, and remove older ones
        #[arg(long, value_name = "COUNT")]
        keep: Option<NonZeroUsize>,
        /// How many bytes to read per second [default: 32MiB]
        #[arg(long, value_parser = parse_size, value_name = "BYTES")]
        rate: Option<u64>,
        #[command(flatten)]
        key: BackupKey,
    },

    /// List backups; needs no cluster
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t backup list backups")]
    List {
        /// A folder on this machine, or s3://BUCKET/PREFIX
        place: String,
    },

    /// Read a backup and check every byte; needs no cluster
    #[command(after_help = "Example:\n  z4t backup verify backups")]
    Verify {
        /// A backup, or a place whose newest backup is meant
        from: String,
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
    /// Replace only this shard; what it has now is deleted
    #[arg(long, requires = "yes")]
    pub(crate) shard: Option<String>,
    /// Confirm --shard
    #[arg(short, long)]
    yes: bool,
    /// Let deliveries and schedules go on after a restore
    #[arg(long, conflicts_with_all = ["from", "queue", "shard"])]
    release: bool,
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
    Apply {
        /// The hosts whose data is gone for good
        #[arg(long, value_delimiter = ',', value_name = "HOST,…")]
        lost: Vec<String>,
        /// Shards that may begin again without data, if they have no copy
        #[arg(long, value_delimiter = ',', value_name = "SHARD,…")]
        empty: Vec<String>,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}
