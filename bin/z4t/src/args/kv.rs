//! The arguments of `kv …`. Its four everyday verbs also work without the word `kv`.

use clap::{Args, Subcommand, value_parser};

use super::confirm_options::ConfirmOptions;
use super::values::Count;

#[derive(Debug, Subcommand)]
pub(crate) enum KvVerb {
    #[command(flatten)]
    Key(KeyVerb),

    /// Print each change of a key as it happens
    #[command(after_help = "\
Example:
  z4t kv watch config/ --prefix --revision 1 --count 1

If its host fails, the watch continues on another one, and no change is lost or repeated.")]
    Watch(KvWatch),

    /// Run a transaction, which is read from standard input in the form that etcdctl uses
    #[command(after_help = "\
Example:
  z4t kv txn < change.txt

The text has three parts, and an empty line ends each: the conditions, what to do if all of them hold, and what to do otherwise.

  value(\"config/colour\") = \"blue\"

  put config/colour \"dark red\"

  get config/colour

A condition compares value, version, create, mod or lease with =, !=, < or >. The operations are put KEY VALUE, get KEY [END] and \
del KEY [END]. Exit code 4 if a condition did not hold.")]
    Txn(ConfirmOptions),

    /// Fill an unused store from a snapshot of etcd, with its revisions and leases
    #[command(after_help = "Example:\n  z4t kv import snapshot.db")]
    Import {
        /// What `etcdctl snapshot save` has written, from etcd or from z4
        file: String,
        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum KeyVerb {
    /// Set a key of the key-value store
    #[command(
        alias = "put",
        after_help = "\
Examples:
  z4t set config/colour blue
  z4t set config/orders @orders.jsonl"
    )]
    Set(KvSet),

    /// Print the value of a key; the exit code is 3 if it does not exist
    #[command(after_help = "\
Examples:
  z4t get config/colour
  z4t get config/colour -o json

A file or a pipe gets exactly the bytes of the value. -o json and -o wide also show the key's revision.")]
    Get {
        /// The key to read
        key: String,
        #[command(flatten)]
        read: KvRead,
    },

    /// List keys with their values, in the order of the keys
    #[command(after_help = "Examples:\n  z4t scan config/\n  z4t scan --from a --to n --keys-only --limit 0")]
    Scan(KvScan),

    /// Delete a key and print its old value; the exit code is 3 if it does not exist
    #[command(alias = "del", after_help = "Example:\n  z4t delete config/colour")]
    Delete {
        /// The key to delete
        key: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct KvSet {
    /// The key to set
    pub(crate) key: String,

    /// The value: text, @FILE for the contents of a file, or - for standard input
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: String,

    /// Set it only if its last change has this revision (0: only if it does not exist); otherwise the exit code is 4
    #[arg(long, value_name = "N", value_parser = value_parser!(i64).range(0..))]
    pub(crate) if_revision: Option<i64>,
}

/// Options of the commands that read keys.
#[derive(Debug, Args)]
pub(crate) struct KvRead {
    /// Read the nearest copy. This works without a leader, but may miss the latest changes
    #[arg(long)]
    pub(crate) stale: bool,

    /// Read the store as it was at this revision
    #[arg(long, alias = "rev", value_name = "N", value_parser = value_parser!(i64).range(1..))]
    pub(crate) revision: Option<i64>,
}

#[derive(Debug, Args)]
pub(crate) struct KvScan {
    /// List only keys that begin with this
    #[arg(conflicts_with_all = ["from", "to"])]
    pub(crate) prefix: Option<String>,

    /// Begin with this key
    #[arg(long, value_name = "KEY")]
    pub(crate) from: Option<String>,

    /// Stop before this key
    #[arg(long, value_name = "KEY")]
    pub(crate) to: Option<String>,

    /// Leave out the values
    #[arg(long)]
    pub(crate) keys_only: bool,

    /// Show at most this many keys; 0 shows all [default: 100 in a terminal, otherwise all]
    #[arg(long, value_name = "COUNT", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) limit: Option<u64>,

    #[command(flatten)]
    pub(crate) read: KvRead,
}

#[derive(Debug, Args)]
pub(crate) struct KvWatch {
    /// The key to watch
    pub(crate) key: String,

    /// Watch all keys that begin with KEY
    #[arg(long)]
    pub(crate) prefix: bool,

    /// Begin with the changes of this revision, and not with the next change
    #[arg(long, alias = "rev", value_name = "N", value_parser = value_parser!(i64).range(1..))]
    pub(crate) revision: Option<i64>,

    /// Stop after this many changes
    #[arg(long, value_name = "COUNT", value_parser = Count(value_parser!(u64).range(1..)))]
    pub(crate) count: Option<u64>,
}
