//! The clients, and how the program of each one is built and started.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use tempfile::TempDir;

use crate::program::TIMEOUT_VARIABLE;

/// A client in one of its runtimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Language {
    Rust,
    Python,
    Asyncio,
    Node,
    Deno,
    Bun,
    Go,
    /// Its program knows only the orders of the soak test.
    #[value(skip)]
    Celery,
}

impl Language {
    /// One runtime for each client.
    pub(crate) const MAIN: [Self; 4] = [Self::Rust, Self::Python, Self::Node, Self::Go];

    pub(crate) fn is_typescript(self) -> bool {
        matches!(self, Self::Node | Self::Deno | Self::Bun)
    }
}

impl fmt::Display for Language {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&format!("{self:?}").to_lowercase())
    }
}

/// Where the server and the programs are.
pub(crate) struct Tools {
    pub(crate) z4: PathBuf,
    /// The folder with the sources of the clients.
    pub(crate) sources: PathBuf,
    /// The clients that take part in this run.
    pub(crate) clients: Vec<Language>,
    pub(crate) soak_duration: Duration,
    own: PathBuf,
    built: TempDir,
}

impl Tools {
    /// Builds the programs that need it. Go looks for data races, unless it `is_measured`.
    pub(crate) fn prepare(
        z4: Option<&Path>,
        sources: &Path,
        clients: &[Language],
        is_measured: bool,
    ) -> Result<Self> {
        let own = std::env::current_exe()?;
        let z4 = z4.map_or_else(|| own.with_file_name("z4"), Path::to_owned);
        let tools = Self {
            z4: z4
                .canonicalize()
                .with_context(|| format!("cannot find {}; build it, or use --z4", z4.display()))?,
            own,
            clients: clients.to_vec(),
            soak_duration: Duration::ZERO,
            sources: sources.canonicalize().context("cannot find the clients; use --sources")?,
            built: tempfile::tempdir()?,
        };

        if clients.contains(&Language::Go) {
            let mut go = Command::new("go");
            go.current_dir(tools.sources.join("go")).args(["build", "-buildvcs=false"]);
            if !is_measured {
                go.arg("-race").env("CGO_ENABLED", "1").env("CC", "cc");
            }
            go.arg("-o").arg(tools.built.path().join("go")).arg("./internal/conformance");
            let status = go.status().context("cannot run go; `. .ci/tools` installs it")?;
            ensure!(status.success(), "cannot build the program of the Go client (see above)");
        }

        // Node saves its cache only when it exits in good order, and most cases kill it.
        if clients.contains(&Language::Node) {
            let output = tools.command(Language::Node).env(TIMEOUT_VARIABLE, "1000").output();
            output.context("cannot run node; `. .ci/tools` installs it")?;
        }
        Ok(tools)
    }

    /// Returns the command for the program of a client, without any settings of z4.
    pub(crate) fn command(&self, language: Language) -> Command {
        const PYTHON: &str = "python/conformance/program.py";
        const TYPESCRIPT: &str = "typescript/conformance/program.ts";

        let (program, arguments): (PathBuf, &[&str]) = match language {
            Language::Rust => (self.own.clone(), &["--program"]),
            Language::Python => ("python3".into(), &[PYTHON, "threads"]),
            Language::Asyncio => ("python3".into(), &[PYTHON, "asyncio"]),
            Language::Celery => ("python3".into(), &["python/conformance/celery_program.py"]),
            Language::Node => ("node".into(), &[TYPESCRIPT]),
            Language::Deno => ("deno".into(), &["run", "-A", TYPESCRIPT]),
            Language::Bun => ("bun".into(), &[TYPESCRIPT]),
            Language::Go => (self.built.path().join("go"), &[]),
        };
        let mut command = Command::new(program);
        z4_testkit::isolate(&mut command).args(arguments).current_dir(&self.sources);
        command.env("PYTHONPATH", self.sources.join("python/src"));
        // Compiling the client anew would be half of the work of each start.
        command
            .env_remove("PYTHONDONTWRITEBYTECODE")
            .env("NODE_COMPILE_CACHE", self.built.path().join("node"));
        // By default, a program with the race detector sleeps for a second when it ends.
        command.env("GORACE", "atexit_sleep_ms=0");
        command
    }
}
