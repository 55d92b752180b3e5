//! The arguments of `user …`, `role …` and `audit`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use z4_access::Verb;

use super::Feed;
use super::confirm_options::ConfirmOptions;
use super::values::{Count, parse_size};
use crate::time::parse_span;

#[derive(Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// Create a user, and print its token. The token cannot be shown again
    #[command(
        alias = "add",
        after_help = "\
Examples:
  z4t user create shop --role producer --queues 'mail/*' > shop.token
  z4t user create mailer --role consumer --queues mail/out --connections 10
  z4t user create ann --role admin --no-token

The built-in roles are admin, viewer, producer, consumer, key-reader and
key-writer; `z4t role list` shows what they allow. With --queues, --keys,
--shards or --cluster, the roles allow nothing outside of these."
    )]
    Create(Box<UserCreate>),

    /// List the users with their roles, quotas and tokens, and when those were last used
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t user list")]
    List,

    /// Give a user a role. If the user has it already, this replaces what it is limited to
    #[command(after_help = "Example:\n  z4t user grant shop --role viewer --queues 'mail/*'")]
    Grant {
        /// Name of the user
        user: String,
        /// The role to give
        #[arg(long)]
        role: String,
        #[command(flatten, next_help_heading = "Limit the role to")]
        scope: Targets,
    },

    /// Take a role from a user
    #[command(after_help = "Example:\n  z4t user revoke shop --role viewer")]
    Revoke {
        /// Name of the user
        user: String,
        /// The role to take
        #[arg(long)]
        role: String,
    },

    /// Make and print another token for a user, or revoke one
    #[command(after_help = "\
Example:
  z4t user token shop --expires 90d > shop.token

A user can have two tokens. To replace one without a pause, make a new one, give
it to your programs, and then revoke the old one with --revoke.")]
    Token {
        /// Name of the user
        user: String,
        /// Make the token with this ID invalid; `z4t user list` shows the IDs
        #[arg(long, value_name = "TOKEN_ID")]
        revoke: Option<String>,
        /// Make an access key for the API of SQS, and print it as two variables
        #[arg(long, conflicts_with_all = ["revoke", "print_url"])]
        access_key: bool,
        /// Print the whole value for Z4_URL instead of the token
        #[arg(long, conflicts_with = "revoke")]
        print_url: bool,
        /// Let the token expire after this long, such as 90d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = parse_span, conflicts_with = "revoke")]
        expires: Option<Duration>,
        #[command(flatten)]
        consent: ConfirmOptions,
    },

    /// Show or change how much of the cluster a user may use
    #[command(after_help = "\
Examples:
  z4t user quota shop --pushes-per-second 500 --bytes 2GiB
  z4t user quota shop --bytes 0

Limits that you do not name stay as they are, and 0 removes one.")]
    Quota {
        /// Name of the user
        user: String,
        #[command(flatten)]
        quota: QuotaFlags,
    },

    /// Sign a certificate with which a client logs in as a user. This needs --secret-file, and no cluster
    #[command(
        alias = "cert",
        after_help = "\
Example:
  z4t user certificate ann --out ann --secret-file z4.secret

A certificate cannot be revoked. It works until it expires, whenever there is a
user with its name."
    )]
    Certificate {
        /// Name of the user
        user: String,
        /// Write PREFIX.crt and PREFIX.key, which must not exist yet
        #[arg(long, value_name = "PREFIX")]
        out: PathBuf,
        /// How many days the certificate is valid
        #[arg(long, default_value = "365", value_name = "N", value_parser = Count(clap::value_parser!(u16).range(1..)))]
        days: u16,
    },

    /// Remove a user. Its open calls and streams end
    #[command(
        visible_alias = "rm",
        alias = "delete",
        after_help = "\
Example:
  z4t user remove mailer --yes

A host that is down or cut off lets the user in until it hears of the change.
The command names such hosts."
    )]
    Remove {
        /// Name of the user
        user: String,
        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UserCreate {
    /// Name of the new user: up to 64 letters, digits and . _ - @ :
    pub(crate) name: String,
    /// A role for the user. Repeat it for more
    #[arg(long = "role", required_unless_present = "no_token", value_delimiter = ',', value_name = "ROLE")]
    pub(crate) roles: Vec<String>,
    /// Print the whole value for Z4_URL instead of the token
    #[arg(long)]
    pub(crate) print_url: bool,
    /// Let the token expire after this long, such as 90d [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse_span, conflicts_with = "no_token")]
    pub(crate) expires: Option<Duration>,
    /// Make no token, because the user logs in with a certificate or a JWT
    #[arg(long)]
    pub(crate) no_token: bool,
    #[command(flatten, next_help_heading = "Limit the roles to")]
    pub(crate) scope: Targets,
    #[command(flatten, next_help_heading = "Quota")]
    pub(crate) quota: QuotaFlags,
}

#[derive(Debug, Args)]
pub(crate) struct Targets {
    /// These queues: a name, or a pattern such as 'mail/*'. Repeat it for more
    #[arg(long, value_name = "PATTERN")]
    pub(crate) queues: Vec<String>,
    /// The keys that begin with this prefix; '*' for all keys
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) keys: Vec<String>,
    /// These shards: a name, or a pattern such as 'locks-*'
    #[arg(long, value_name = "PATTERN")]
    pub(crate) shards: Vec<String>,
    /// The cluster, with its hosts, its users and all its shards
    #[arg(long)]
    pub(crate) cluster: bool,
}

#[derive(Debug, Args)]
pub(crate) struct QuotaFlags {
    /// How many tasks the user may push in a second
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) pushes_per_second: Option<u64>,
    /// How many tasks its queues may have, including finished ones that are kept
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) tasks: Option<u64>,
    /// How much its queues and keys may store, such as 500MB or 2GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) bytes: Option<u64>,
    /// How many connections it may have to each host
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) connections: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RoleVerb {
    /// Create a role. `z4t role allow` can add more to it
    #[command(
        alias = "add",
        after_help = "\
Example:
  z4t role create support --verbs read,read-payloads,change --queues 'mail/*'

Verbs on queues:
  push           create tasks
  consume        lease tasks with their payloads, and settle them
  read           see tasks without payloads, queues, schedules and events
  read-payloads  also see payloads and results
  change         change, cancel and purge tasks
  configure      change queues, groups, policies and schedules
On keys: read, change. On shards: monitor, operate. On the cluster:
  monitor        see hosts, shards and metrics
  operate        change hosts, shards and replicas
  audit          read the audit trail
  manage-users   change users and roles, and so get every other right"
    )]
    Create {
        /// Name of the new role: up to 64 letters, digits and . _ - @ :
        name: String,
        /// What the role allows, separated by commas
        #[arg(long, value_delimiter = ',', value_parser = verb(), value_name = "VERB", hide_possible_values = true)]
        verbs: Vec<Verb>,
        #[command(flatten, next_help_heading = "On")]
        targets: Targets,
    },

    /// List the roles, and what they allow
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t role list")]
    List,

    /// Let a role allow more
    #[command(after_help = "\
Examples:
  z4t role allow support --verbs monitor,audit --cluster
  z4t role allow support --verbs read --keys config/

`z4t role create --help` explains the verbs.")]
    Allow {
        /// Name of the role
        role: String,
        /// The verbs to add, separated by commas
        #[arg(long, required = true, value_delimiter = ',', value_parser = verb(), value_name = "VERB")]
        verbs: Vec<Verb>,
        #[command(flatten, next_help_heading = "On")]
        targets: Targets,
    },

    /// Take back something that a role allows
    #[command(after_help = "\
Examples:
  z4t role disallow support --verbs change --queues 'mail/*'
  z4t role disallow support --cluster

Name the queues, keys or shards as `z4t role list` shows them. A role cannot
forbid anything, so you cannot take one queue out of a pattern.")]
    Disallow {
        /// Name of the role
        role: String,
        /// The verbs to take back, separated by commas [default: all]
        #[arg(long, value_delimiter = ',', value_parser = verb(), value_name = "VERB")]
        verbs: Vec<Verb>,
        #[command(flatten, next_help_heading = "On")]
        targets: Targets,
    },

    /// Remove a role, also from the users who have it
    #[command(
        visible_alias = "rm",
        alias = "delete",
        after_help = "Example:\n  z4t role remove support --yes"
    )]
    Remove {
        /// Name of the role
        role: String,
        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Audit {
    /// Show only the changes of this user; '<secret>' is whoever has the cluster secret
    #[arg(long)]
    pub(crate) user: Option<String>,
    #[command(flatten)]
    pub(crate) feed: Feed,
}

fn verb() -> impl TypedValueParser<Value = Verb> {
    PossibleValuesParser::new(Verb::ALL.map(Verb::name))
        .map(|name| Verb::named(&name).expect("it is one of the names"))
}
