//! What every command gets: the client, how to print, and how long to wait.

use std::io::IsTerminal as _;
use std::time::Duration;

use z4_client::Client;
use z4_types::reason;

use crate::args::GlobalOptions;
use crate::connection::Connection;
use crate::contexts::Contexts;
use crate::failure::Failure;
use crate::output::{self, Format, TextTone};
use crate::time::Clock;

/// How many rows of a list people see if they do not use `--limit`.
const ROWS_DEFAULT: u64 = 100;
/// How long a call may take without `--timeout`, and at most.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long one call of a backup, a restore or a rescue may take without `--timeout`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// What every command needs: the client for the server, and the options that all commands share.
pub(crate) struct Session {
    pub(crate) client: Client,
    /// What the client was made from.
    pub(crate) connection: Connection,
    /// The options that name this cluster, for commands that we suggest. Each has a space before it.
    pub(crate) typed_options: String,
    /// The output format from `-o`. `None`: each command chooses its own.
    pub(crate) format: Option<Format>,
    /// How long a call may take.
    pub(crate) timeout: Duration,
    /// The value of `--timeout`, for commands that otherwise wait as long as it takes.
    pub(crate) given_timeout: Option<Duration>,
}

impl Session {
    /// Creates a session. Nothing is sent yet.
    ///
    /// # Errors
    /// If an address, a URL, a context or a file for TLS cannot be used.
    pub(crate) fn new(all: &GlobalOptions) -> Result<Self, Failure> {
        let connection = Connection::chosen(&all.connection)?;
        let timeout = all.timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIMEOUT_MAX);
        let client = connection.builder()?.timeout(timeout).fail_fast(true).build()?;
        let typed_options = all.connection.without_secrets();
        Ok(Self {
            client,
            connection,
            typed_options,
            format: all.output,
            timeout,
            given_timeout: all.timeout,
        })
    }

    /// Returns a client for long work, which waits through elections.
    pub(crate) fn patient_client(&self) -> Result<Client, Failure> {
        Ok(self
            .connection
            .builder()?
            .timeout(self.given_timeout.unwrap_or(TIMEOUT).min(TIMEOUT_MAX))
            .fail_fast(true)
            .build()?)
    }

    /// Mentions the current context if it may explain `failure`. It is easy to forget, because it is not on the command
    /// line.
    pub(crate) fn tell_of_context(&self, failure: &Failure) {
        let (Failure::Api(error), named_by) = (failure, &self.connection.named_by) else { return };
        if error.reason() == reason::UNREACHABLE && self.connection.is_from_context {
            output::talk_of("note", TextTone::Warn, format_args!("the addresses come from {named_by}"));
        } else if error.reason() == reason::TLS_REQUIRED
            && let Ok(Some(current)) = Contexts::read().and_then(|all| all.connection(None))
            && current.named_by != *named_by
        {
            output::talk_of(
                "note",
                TextTone::Warn,
                format_args!("to use your saved login, add --{}", current.named_by),
            );
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.format == Some(Format::Json)
    }

    pub(crate) fn is_wide(&self) -> bool {
        self.format == Some(Format::Wide)
    }

    /// Asks the server for its time, to print times relative to it.
    pub(crate) async fn clock(&self) -> Clock {
        Clock::of(&self.client, self.format).await
    }

    /// Returns how many rows a list may have. `limit` is the value of `--limit`. People see the first hundred;
    /// programs that read JSON from a pipe or file get everything, because they would not notice that something is
    /// missing.
    pub(crate) fn limit(&self, limit: Option<u64>) -> u64 {
        match limit {
            Some(0) => u64::MAX,
            Some(limit) => limit,
            None if self.is_json() && !std::io::stdout().is_terminal() => u64::MAX,
            None => ROWS_DEFAULT,
        }
    }
}

/// Tells the user after a list that there are more rows than were shown.
pub(crate) fn tell_of_more(shown: u64, thing: &str) {
    let shown = output::things(shown, thing);
    output::talk_of("note", TextTone::Warn, format_args!("showing {shown}; --limit 0 shows all"));
}
